"""Helpers for the tests of HTTP/2: frames made by hand, and streams that record their events."""

import struct
from typing import Any, NamedTuple, TypeVar

import h2.config
import h2.connection
import h2.events
from h2.settings import SettingCodes

from grpc_lite.http2.connection import Connection, Event, Stream, StreamAborted
from grpc_lite.http2.headers import Headers

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM, END_HEADERS, PADDED, WITH_PRIORITY, ACK = 0x1, 0x4, 0x8, 0x20, 0x1


Theirs = TypeVar("Theirs", bound=h2.events.Event)


class HeadersCame(NamedTuple):
    headers: Headers
    ended: bool


class DataCame(NamedTuple):
    data: bytes
    ended: bool


class Lost(NamedTuple):
    code: int | None


class RoomMade(NamedTuple):
    pass


class Heard:
    """A stream handler that records events and consumes no data. It also has the attributes of its stream."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.events: list[HeadersCame | DataCame | Lost | RoomMade] = []
        self.reason = ""
        stream.handler = self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)

    def headers_received(self, headers: Headers, ended: bool) -> None:
        self.events.append(HeadersCame(headers, ended))

    def data_received(self, data: bytes, ended: bool) -> None:
        self.events.append(DataCame(data, ended))

    def aborted(self, code: int | None, reason: str) -> None:
        self.events.append(Lost(code))
        self.reason = reason

    def drained(self) -> None:
        self.events.append(RoomMade())

    @property
    def received(self) -> bytes:
        return b"".join(event.data for event in self.events if isinstance(event, DataCame))


def hear(connection: Connection, data: bytes, kind: type[Heard] = Heard) -> None:
    """Passes the events in ``data`` to the handlers of their streams. New streams get a handler of class ``kind``."""
    for event in connection.receive(data):
        tell(event, kind)


def tell(event: Event, kind: type[Heard] = Heard) -> None:
    """Passes an event to the handler of its stream."""
    heard = event[0].handler or kind(event[0])
    if isinstance(event, StreamAborted):
        heard.aborted(event.code, event.reason)
    elif isinstance(event[1], bytes):
        heard.data_received(event[1], event[2])
    else:
        heard.headers_received(event[1], event[2])


class Wired:
    """The library h2 as one end of a connection, with our code as the other."""

    def __init__(
        self,
        ours: Connection,
        *,
        client_side: bool,
        wanted: dict[SettingCodes | int, int] | None,
        kind: type[Heard] = Heard,
    ) -> None:
        configuration = h2.config.H2Configuration(client_side=client_side, header_encoding=None)
        self.http = h2.connection.H2Connection(configuration)
        self.http.initiate_connection()
        self.http.update_settings(dict(wanted or {}))
        self.events: list[h2.events.Event] = []
        self._ours = ours
        self._kind = kind
        self.exchange()

    def exchange(self) -> None:
        """Passes bytes between both ends until neither has output."""
        while True:
            theirs, ours = self.http.data_to_send(), take_all(self._ours)
            if not theirs and not ours:
                return
            self.events += self.http.receive_data(ours)
            hear(self._ours, theirs, self._kind)

    def heard(self, kind: type[Theirs]) -> list[Theirs]:
        return [event for event in self.events if isinstance(event, kind)]

    def received(self, stream: Heard) -> bytes:
        return b"".join(each.data for each in self.heard(h2.events.DataReceived) if each.stream_id == stream.number)


class Reader(Heard):
    """Consumes all data at once."""

    def data_received(self, data: bytes, ended: bool) -> None:
        super().data_received(data, ended)
        self.consume(len(data))


class Meter(Heard):
    """Consumes all data at once, and keeps only its length."""

    total = 0

    def data_received(self, data: bytes, ended: bool) -> None:
        self.total += len(data)
        self.consume(len(data))


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """A frame as it is on the wire."""
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def settings(*values: tuple[int, int]) -> bytes:
    """A frame of settings."""
    return frame(SETTINGS, 0, 0, b"".join(struct.pack(">HI", *each) for each in values))


def number(*values: int) -> bytes:
    """Returns numbers of 32 bits, the payload of most frames."""
    return b"".join(struct.pack(">I", each) for each in values)


def frames_in(data: bytes) -> list[Frame]:
    """Splits ``data`` into frames."""
    frames, start = [], 0
    while start < len(data):
        end = start + 9 + int.from_bytes(data[start : start + 3], "big")
        kind, flags, stream = struct.unpack_from(">BBI", data, start + 3)
        assert len(data) >= end, "a frame is cut off"
        frames.append(Frame(kind, flags, stream, data[start + 9 : end]))
        start = end
    return frames


def take_all(connection: Connection) -> bytes:
    """Returns all output, and calls the handlers of drained streams."""
    parts = []
    while part := connection.data_to_send():
        parts.append(part)
        for stream in connection.drained:
            stream.handler.drained()
        connection.drained.clear()
    return b"".join(parts)


def goodbye(data: bytes) -> tuple[int, int, bytes]:
    """Returns the last stream, code and reason of a GOAWAY, which must be the last frame."""
    last = frames_in(data)[-1]
    assert (last.kind, last.stream) == (GOAWAY, 0)
    return (*struct.unpack_from(">II", last.payload), last.payload[8:])


def refused(connection: Connection, sent: bytes) -> tuple[int, int, str]:
    """Sends invalid data; returns the last stream, code and reason in the resulting GOAWAY."""
    hear(connection, sent)
    assert connection.has_failed
    assert not connection.streams
    last, code, reason = goodbye(take_all(connection))
    return last, code, reason.decode()
