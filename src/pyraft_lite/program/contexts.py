"""Keeps the context variables that one piece of the application's code sets from reaching the next."""

import decimal
from contextvars import Context, copy_context


def isolated_context() -> Context:
    """Returns a copy of the current context. It has its own ``decimal`` settings, which programs change in place."""
    context = copy_context()
    if context:  # Otherwise there are no settings to share.
        context.run(decimal.setcontext, context.run(decimal.getcontext).copy())
    return context
