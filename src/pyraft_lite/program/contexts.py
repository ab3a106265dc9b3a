"""Controls which context variables and ``decimal`` settings pass between pieces of the application's code."""

import decimal
from contextvars import Context, ContextVar, copy_context
from typing import Any

_DECIMAL_SETTINGS = "prec", "rounding", "Emin", "Emax", "capitals", "clamp"


def isolated_context() -> Context:
    """Returns a copy of the current context. It has its own ``decimal`` settings, which programs change in place."""
    context = copy_context()
    if context:  # Otherwise there are no settings to share.
        context.run(decimal.setcontext, context.run(decimal.getcontext).copy())
    return context


class Presets:
    """The values that a hook has set in an empty context. Later functions get them where their caller has none.

    A variable with a default is omitted: a call without a tenant relies on that default, and must not get the hook's.
    A caller that chooses a value of ``decimal.DefaultContext`` cannot be told from one that has chosen nothing. If the
    hook changes ``DefaultContext`` itself, a caller's older settings count as chosen.
    """

    def __init__(self, context: Context) -> None:
        without_settings = Context()
        without_settings.run(decimal.getcontext)  # Sets the private variable of decimal, whose value is mutable.
        self._variables = {
            variable: value for variable, value in context.items() if not without_settings.run(_has_value, variable)
        }
        chosen, default = context.run(decimal.getcontext), decimal.DefaultContext
        self._settings = {
            name: getattr(chosen, name) for name in _DECIMAL_SETTINGS if getattr(chosen, name) != getattr(default, name)
        }
        self._traps = {signal: is_on for signal, is_on in chosen.traps.items() if is_on != default.traps[signal]}

    def add_variables(self, context: Context) -> None:
        """Sets the variables that a context lacks."""
        for variable, value in self._variables.items():
            if variable not in context:
                context.run(variable.set, value)

    def add_decimal_settings(self, context: Context) -> None:
        """Changes each setting and trap that still has its default. The context must not share its settings."""
        if not (self._settings or self._traps):
            return
        current, default = context.run(decimal.getcontext), decimal.DefaultContext
        for name, value in self._settings.items():
            if getattr(current, name) == getattr(default, name):
                setattr(current, name, value)
        for signal, is_on in self._traps.items():  # A caller that has changed this trap has the same value.
            current.traps[signal] = is_on


def _has_value(variable: ContextVar[Any]) -> bool:
    """Returns whether a variable is set in the current context, or has a default."""
    try:
        variable.get()
    except LookupError:
        return False
    return True
