"""A series: consecutive unary calls with equal headers, which share a stream.

See ``docs/contributing/grpc-internals.md``.
"""

from collections.abc import Callable

from grpc_lite.http2 import frames
from grpc_lite.http2.connection import Connection, Stream


class IdleSeries:
    """The handler of such a stream between two calls.

    Args:
        begin_call: Makes a new call the handler of the stream.
    """

    def __init__(self, http2: Connection, stream: Stream, begin_call: Callable[[], None]) -> None:
        self._http2, self._stream, self._begin_call = http2, stream, begin_call

    def data_received(self, data: bytes, ended: bool) -> None:
        stream = self._stream
        if self._http2.going_away is not None or stream.sent_all or stream.unsent:
            stream.handler = None
            stream.reset(frames.REFUSED_STREAM)
        else:
            self._begin_call()
            stream.handler.data_received(data, ended)

    def aborted(self, code: int | None, reason: str) -> None:
        self._stream.handler = None  # Breaks a reference cycle.

    def drained(self) -> None:
        pass
