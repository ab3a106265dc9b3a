"""The errors that clients of replicated objects meet: those of the library, and those that the methods raise."""

import builtins
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any


class OutcomeUnknownError(Exception):
    """A command got no result in time. It has taken effect once, or not at all."""


class CommandError(Exception):
    """A command or query ran, but its result or its exception cannot be sent.

    Exceptions from other modules than that of the replicated class are instances of this class, too.
    """


class UpgradeNeededError(Exception):
    """A node lacks the method, or a part of its arguments. The call has not run."""


class IdempotencyKeyError(Exception):
    """The key was used for a different call, or the nodes have no room for another key. The command has not run."""


class RemoteTraceback(Exception):
    """The cause of an exception that a command or query raised: its traceback on the node."""


def to_exception(kind: type[Any], name: str, details: Sequence[Any]) -> Exception:
    """Returns an exception as 0.11 did: as itself only if its class is built-in or in the module of ``kind``."""
    for module in (sys.modules.get(kind.__module__), builtins, sys.modules[__name__]):
        found = getattr(module, name, None)
        # A coroutine cannot raise StopIteration.
        if (
            isinstance(found, type)
            and issubclass(found, Exception)
            and name not in ("StopIteration", "StopAsyncIteration")
        ):
            try:
                error = found.__new__(found, *details)  # Not its constructor, which may have other parameters.
            except (TypeError, ValueError):
                break
            BaseException.__setattr__(error, "args", tuple(details))  # Its class may be frozen.
            return error
    return CommandError(": ".join([name, *map(str, details)]))


def describe(kind: type[Any], error: BaseException) -> tuple[str, Sequence[Any]]:
    """Returns the name of an exception's class, and arguments from which a client can make it again."""
    name, details = type(error).__name__, [each if isinstance(each, _PLAIN) else str(each) for each in error.args]
    with suppress(Exception):  # The text may need attributes that are not sent.
        # Some built-in classes keep their text elsewhere.
        if str(error) and not str(to_exception(kind, name, details)):
            return "CommandError", [f"{name}: {error}"]
    return name, details


_PLAIN = (str, int, float, type(None))
