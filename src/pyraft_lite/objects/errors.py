"""The errors that clients of replicated objects meet: those of the library, and those that the methods raise."""

from types import FrameType
from typing import Self

from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.bytecode import is_at_raise

STORED_KEY_CONFLICT = (
    "its idempotency key was used with a different command or different arguments: use one key per call"
)
"""Sessions store this text, so it must never change. Callers get ``KEY_CONFLICT`` instead."""

KEY_HAS_RUN = "a call with this idempotency key has already run"

KEY_CONFLICT = (
    f"{KEY_HAS_RUN}, with a different command or different arguments: if this is its retry, for example after a "
    "rename, do not send it with a new key; otherwise use one key per call"
)
"""Explains ``KEY_REUSED`` to a caller. Nodes store only a fingerprint, so they cannot name the first call."""


class OutcomeUnknownError(Exception):
    """The client does not know whether a command ran.

    The command got no response before the timeout, or a retry was rejected after an attempt that may have run. It runs
    once or not at all.

    Before you call the command again, check whether it ran, using a query on the same connection without
    ``local=True``. A command with an :func:`~pyraft_lite.idempotency_key` is always safe to retry while the nodes
    remember the key.

    The client's next query writes a log entry, so that the command cannot run later. That query therefore fails while
    the disks are full.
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
    """A node runs a version that lacks the method or cannot decode its arguments, so this call was rejected.

    Retry the call when the rolling upgrade has finished. If it has an :func:`~pyraft_lite.idempotency_key`, keep that
    key: a previous call with it may have run.
    """

    reason: str = Reason.OTHER

    def because(self, reason: str) -> Self:
        """Sets the reason code, by which a client decides whether to retry.

        :meta private:
        """
        self.reason = reason
        return self


class IdempotencyKeyError(Exception):
    """A call was rejected because of its idempotency key.

    Either a call with that key has already run, with a different command or different arguments, or the nodes have
    reached their limit of stored keys, or a task has repeated a call after the key's block.

    A retry also counts as a different call if its command was renamed. Do not send it with a new key, which would run
    the command twice.
    """


class RemoteTraceback(Exception):
    """The node's traceback of an exception from a command or query, attached to that exception as ``__cause__``."""


def raising_frame(error: BaseException) -> FrameType | None:
    """Returns the frame whose ``raise`` statement raised an exception; None if an operation failed instead."""
    last = error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    if last is None or not is_at_raise(last):
        return None
    return last.tb_frame
