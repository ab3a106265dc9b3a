"""The errors that clients of replicated objects meet: those of the library, and those that the methods raise."""

import builtins
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any


class OutcomeUnknownError(Exception):
    """The client does not know whether a command ran.

    The command got no response before the timeout, or a retry was rejected after an attempt that may have run. It runs
    once or not at all.

    Before you call the command again, check whether it ran, using a query on the same connection without
    ``local=True``. A command with an :func:`~pyraft_lite.idempotency_key` is always safe to retry while the nodes
    remember the key.
    """


class CommandError(Exception):
    """A command or query ran, but its result or exception cannot be delivered as it is.

    For example, the result is too large or does not match its annotation, or the client has not imported the class of
    the exception. A call that exceeds ``--max_command_time`` also raises this error. Any changes that a command made to
    the state remain.

    An exception whose class is neither built in nor defined in the module of the replicated class is also an instance
    of ``CommandError``.
    """


class UpgradeNeededError(Exception):
    """A node runs a version that lacks the method or cannot decode its arguments, so the call did not run.

    Retry the call when the rolling upgrade has finished.
    """


class IdempotencyKeyError(Exception):
    """A command did not run because of its idempotency key.

    Either the key was already used for a different command or different arguments, or the nodes have reached their
    limit of stored keys.
    """


class RemoteTraceback(Exception):
    """The node's traceback of an exception from a command or query, attached to that exception as ``__cause__``."""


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
