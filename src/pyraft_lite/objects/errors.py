"""The errors that clients of replicated objects meet: those of the library, and those that the methods raise."""

from types import FrameType
from typing import Self

from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.bytecode import is_at_raise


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
    """A node runs a version that lacks the method or cannot decode its arguments, so the call did not run.

    Retry the call when the rolling upgrade has finished.
    """

    reason: str = Reason.OTHER

    def because(self, reason: str) -> Self:
        """Sets the reason code, by which a client decides whether to retry.

        :meta private:
        """
        self.reason = reason
        return self


class IdempotencyKeyError(Exception):
    """A command did not run because of its idempotency key.

    Either the key was already used for a different command or different arguments, or the nodes have reached their
    limit of stored keys.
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
