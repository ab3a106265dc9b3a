"""The client's end of an HTTP/2 connection."""

from typing import Any

from grpc_lite.http2 import frames
from grpc_lite.http2.connection import MAX_OUTPUT, Connection, Event, Stream
from grpc_lite.http2.field_rules import defect_in_response
from grpc_lite.http2.frames import MAX_WINDOW, PREFACE
from grpc_lite.http2.headers import MAX_HEADERS, Headers, ShapedHeaders, encode_literally


class ClientConnection(Connection):
    """Sends requests. They wait in order while the server's stream limit is reached, or the output buffer is full."""

    MAX_CONTROL_FRAMES = 1_000_000  # A server may reset any number of the streams that we open.

    def __init__(self) -> None:
        super().__init__()
        self._output = bytearray(PREFACE) + self._output

    @property
    def is_open(self) -> bool:
        """Streams can be opened, now or when others have ended."""
        return self.going_away is None and self._next < MAX_WINDOW

    def open(self, handler: Any, headers: Headers) -> Stream:
        """Opens a stream with the headers of a request, or lets it wait; ``handler`` becomes :attr:`Stream.handler`.

        Raises:
            ValueError: The headers are too large.
        """
        block = encode_literally(headers)
        if len(block) > MAX_HEADERS:
            raise ValueError(f"{len(block)} bytes of headers and metadata: want at most {MAX_HEADERS}")
        stream = self.streams[self._next] = Stream(self, self._next, handler)
        self._next += 2
        if self._next >= MAX_WINDOW:  # There are no further stream ids, so the user needs a new connection.
            self.go_away()
        if self._waiting or len(self.streams) > self.max_streams or len(self._output) > MAX_OUTPUT:
            self._waiting[stream] = block
            stream._queue = bytearray()
        else:
            stream.send_headers(block)
        return stream

    def data_to_send(self) -> bytearray:
        while (
            self._waiting
            and len(self.streams) - len(self._waiting) < self.max_streams
            and len(self._output) <= MAX_OUTPUT
        ):
            stream, block = self._waiting.popitem(last=False)
            stream.send_headers(block)
            self._ready[stream] = None
        return super().data_to_send()

    def go_away(self) -> None:
        """Refuses new requests; those that are open or wait continue."""
        if self.going_away is None:
            self.going_away = MAX_WINDOW

    def probe(self) -> None:
        """Sends an empty SETTINGS frame, which the server must acknowledge. Servers limit PING frames."""
        self._output += frames.settings({})

    def abort(self, reason: str) -> list[Event]:
        if self.going_away is None:
            self.going_away = 0
        for stream in self._waiting:
            stream.never_ran = True
        return super().abort(reason)

    def _headers_received(self, number: int, headers: ShapedHeaders | None, ended: bool) -> None:
        stream = self._find_receiving(number)
        if stream is None:
            return
        if defect := defect_in_response(headers):
            self._reject(number, headers, defect)
            return
        assert headers is not None
        if headers and headers[0][0] == b":status" and headers[0][1].startswith(b"1") and not ended:
            return  # An informational response: the final one follows.
        stream.received_all = ended
        self._events.append((stream, headers, ended))
        if ended and stream.sent_all:
            self._forget(stream)

    def _goaway_received(self, last: int, code: int) -> None:
        self.going_away = last
        reason = f"the server sent GOAWAY (HTTP/2 error code {code:#x})"
        for number, stream in list(self.streams.items()):
            is_refused = number > last or stream in self._waiting
            if is_refused or code != frames.NO_ERROR:
                stream.was_sent, stream.never_ran = stream not in self._waiting, is_refused
                # The error code concerns the connection, not a stream that the server may have handled.
                self._abort_stream(stream, frames.REFUSED_STREAM if is_refused else None, reason)
