"""The requests and responses of each lane. They use the same RPCs as the event loop."""

from collections.abc import Callable, Sequence

import grpc
import msgspec

from grpc_lite.client.blocking import BlockingConnection
from grpc_lite.status import CallError
from pyraft_lite.objects.client.direct.call import no_response
from pyraft_lite.objects.client.sending import decode_batch, error_of
from pyraft_lite.objects.messages import REPORT_EFFECTS, Failure
from pyraft_lite.objects.routes import Routes

_encode = msgspec.msgpack.encode


class QueryExchange:
    """The ``Exchange`` of queries."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes

    def __call__(
        self, connection: BlockingConnection, requests: list[bytes], timeout: float
    ) -> Sequence[bytes | CallError]:
        try:
            if len(requests) == 1:
                return [self._send(connection, "Query", requests[0], timeout)]
            return _decode(self._send(connection, "Queries", _encode(("", requests)), timeout))[1]
        except CallError as error:
            return _failures(error, requests)

    def _send(self, connection: BlockingConnection, name: str, request: bytes, timeout: float) -> bytes:
        path, mark = self._routes.latest(name)
        return connection.call(path, request, timeout, mark)


class CommandExchange:
    """The ``Exchange`` of commands.

    Args:
        node: As for ``Sender``.
        acknowledge: Receives the index of each batch before its callers get their results.
    """

    def __init__(self, routes: Routes, node: str, acknowledge: Callable[[int], None] | None = None) -> None:
        self._routes = routes
        self._node = node
        self._acknowledge = acknowledge

    def __call__(
        self, connection: BlockingConnection, requests: list[bytes], timeout: float
    ) -> Sequence[bytes | CallError]:
        path, mark = self._routes.latest("Commands")
        try:
            response = connection.call(path, _encode((self._node, requests)), timeout, ((REPORT_EFFECTS, "1"), *mark))
            index, outcomes = _decode(response)
        except CallError as error:
            return _failures(error, requests)
        if self._acknowledge is not None:
            self._acknowledge(index)
        return outcomes + [no_response() for _ in requests[len(outcomes) :]]  # Commands must not start over.


def _decode(response: bytes) -> tuple[int, list[bytes | CallError]]:
    try:
        index, outcomes = decode_batch(response)
    except msgspec.DecodeError as error:
        raise CallError(grpc.StatusCode.INTERNAL, f"malformed response: {error}") from None
    return index, [each if isinstance(each, bytes) else error_of(each) for each in outcomes]


def _failures(error: CallError, requests: list[bytes]) -> list[CallError]:
    """Returns the outcomes of a failed request. After a rejection there are none: it may concern only this route."""
    # The traceback of the original would keep the caller's frames alive.
    copy = error_of(Failure(error.code().value[0], error.status[1], reason=error.reason))
    return [] if copy.had_no_effect else [copy] * len(requests)
