"""How a client and a node make sure that a retry never writes twice.

A client cannot tell which calls write, so it retries all of them, and the node decides at the write:

1. A node that fails an attempt before any write says so, with the trailer ``NOTHING_WRITTEN``.
2. After any other attempt that was sent, the client adds ``RETRY_HEADER`` to all further attempts.
3. In a call with that header, the node refuses each write that has no request id.

gRPC's own header ``grpc-previous-rpc-attempts`` cannot replace it, since it also follows a clean rejection.
"""

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Protocol

from grpc_lite.status import NOTHING_WRITTEN

RETRY_HEADER = ("raft-retry", "1")
"""The header of a call of which a previous attempt may have written."""


def reports_no_write(trailers: Iterable[object] | None) -> bool:
    """Returns whether the trailers of a failed attempt say that it has written nothing."""
    return any(each == NOTHING_WRITTEN for each in trailers or ())


class ServedCall(Protocol):
    """The call that a node is serving, as the clients that its method uses see it.

    Attributes:
        outside_calls: The calls to other nodes or services that may have written for it.
        lacks_request_id: The application has asked for an optional request id, and the client has sent none.
    """

    outside_calls: int
    lacks_request_id: bool


served_call: ContextVar[ServedCall | None] = ContextVar("served_call", default=None)


def note_outgoing_call() -> None:
    """Keeps the call that the current task serves, if any, from reporting that it has written nothing.

    Its retry then has the retry header, which reaches the other service if the method passes its metadata on.
    """
    if (call := served_call.get()) is not None:
        call.outside_calls += 1
