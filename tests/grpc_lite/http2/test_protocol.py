"""HTTP/2 connections on asyncio transports."""

import asyncio
import socket

import pytest

from grpc_lite.http2 import frames
from grpc_lite.http2.connection import MAX_OUTPUT, Stream
from grpc_lite.http2.frames import PREFACE
from grpc_lite.http2.headers import Headers, encode_literally
from grpc_lite.http2.protocol import Http2Protocol
from grpc_lite.http2.server_rules import ServerConnection
from grpc_lite.server.server import AcceptedConnection, AsyncioServer
from tests.grpc_lite.http2.peers import (
    DATA,
    END_HEADERS,
    GOAWAY,
    HEADERS,
    PING,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    DataCame,
    Frame,
    HeadersCame,
    Heard,
    Lost,
    frame,
    frames_in,
    goodbye,
    number,
    settings,
)

REQUEST: Headers = ((b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"))
PING_FRAME = frame(PING, 0, 0, bytes(8))


def request(stream: int) -> bytes:
    return frame(HEADERS, END_HEADERS, stream, encode_literally(REQUEST))


class Transport(asyncio.Transport):
    """Keeps what is written.

    Attributes:
        writes: The written bytes, one item for each write.
        ended: Our side is closed.
        aborted: Resolves when both sides are closed.
        is_gone: Closing our side fails.
        reads: Reading is not paused.
    """

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []
        self.ended = False
        self.aborted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.is_gone = False
        self.reads = True

    def pause_reading(self) -> None:
        self.reads = False

    def resume_reading(self) -> None:
        self.reads = True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.ended
        self.writes.append(bytes(data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.ended = True
        if self.is_gone:
            raise OSError("Transport endpoint is not connected")

    def is_closing(self) -> bool:
        return self.aborted.done()

    def abort(self) -> None:
        if not self.aborted.done():
            self.aborted.set_result(None)

    def written(self) -> list[Frame]:
        """Returns the frames written since the last call."""
        data, self.writes = b"".join(self.writes), []
        return frames_in(data)


class Recorder(Http2Protocol[ServerConnection]):
    """A server's connection.

    Attributes:
        streams: All streams that have begun.
        kind: The class of their handlers.
        farewells: How often the connection was reported as going away.
    """

    def __init__(self, http2: ServerConnection) -> None:
        super().__init__(http2)
        self.streams: list[Heard] = []
        self.kind = Heard
        self.farewells = 0

    def request_received(self, stream: Stream, headers: Headers, ended: bool) -> None:
        self.streams.append(self.kind(stream))
        self.streams[-1].headers_received(headers, ended)

    def going_away(self) -> None:
        self.farewells += 1


class Server:
    """A server's connection on such a transport."""

    def __init__(self) -> None:
        self.protocol = Recorder(ServerConnection())
        self.transport = Transport()

    async def hears(self, data: bytes) -> list[Frame]:
        """Delivers bytes to the server; returns the frames of its response."""
        self.protocol.data_received(data)
        return await self.turn()

    async def turn(self) -> list[Frame]:
        """Returns the frames that are written by the end of this event loop turn."""
        await asyncio.sleep(0)
        return self.transport.written()


@pytest.fixture
async def server() -> Server:
    """One that has a transport and a client that speaks HTTP/2."""
    server = Server()
    server.protocol.connection_made(server.transport)
    await server.hears(PREFACE + settings())
    return server


async def test_the_first_output_is_written_when_the_connection_is_made() -> None:
    server = Server()
    assert not server.protocol.is_connected
    assert await server.turn() == []
    server.protocol.connection_made(server.transport)
    assert server.protocol.is_connected
    assert server.transport.written()[0].kind == SETTINGS
    assert await server.turn() == []


async def test_all_output_of_a_turn_is_written_together(server: Server) -> None:
    await server.hears(request(1) + request(3))
    for stream in server.protocol.streams:
        stream.send_data(b"a")
        stream.send_data(b"b")
        server.protocol.flush_soon()
    assert server.transport.writes == []
    await asyncio.sleep(0)
    assert len(server.transport.writes) == 1
    assert len(server.transport.written()) == 4


async def test_what_an_arrival_calls_for_goes_at_once_with_what_was_there(server: Server) -> None:
    await server.hears(request(1))
    server.protocol.streams[0].send_data(b"a")
    server.protocol.data_received(PING_FRAME)
    assert len(server.transport.writes) == 1
    assert len(server.transport.written()) == 2
    assert await server.turn() == []


async def test_an_early_flush_waits_for_no_later_one(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("grpc_lite.http2.protocol._SOON", -1.0)
    await server.hears(request(1))
    server.protocol.streams[0].send_data(b"a")
    server.protocol.flush_soon()
    server.protocol.flush()
    assert len(server.transport.writes) == 1


@pytest.mark.parametrize("soon", [True, False])
async def test_what_is_whole_goes_at_once_unless_something_went_just_before(
    server: Server, monkeypatch: pytest.MonkeyPatch, soon: bool
) -> None:
    await server.hears(request(1))
    [stream] = server.protocol.streams

    def send() -> int:
        stream.send_data(b"head")
        stream.send_data(b"body")
        server.protocol.flush()
        return len(server.transport.writes)

    assert send() == 1
    monkeypatch.setattr("grpc_lite.http2.protocol._SOON", 1e9 if soon else -1.0)
    assert send() == (1 if soon else 2)
    await asyncio.sleep(0)
    assert len(server.transport.writes) == 2
    assert len(server.transport.written()) == 4


@pytest.mark.parametrize("slow", [False, True])
async def test_responses_to_requests_that_came_together_go_together_unless_that_takes_long(
    server: Server, monkeypatch: pytest.MonkeyPatch, slow: bool
) -> None:
    class Prompt(Heard):
        def headers_received(self, headers: Headers, ended: bool) -> None:
            self.send_data(b"response")
            server.protocol.flush()

    monkeypatch.setattr("grpc_lite.http2.protocol._SOON", -1.0)
    monkeypatch.setattr("grpc_lite.http2.protocol._BATCH", -1.0 if slow else 1e9)
    server.protocol.kind = Prompt
    server.protocol.data_received(request(1) + request(3) + request(5))
    assert len(server.transport.writes) == (3 if slow else 1)
    assert len(server.transport.written()) == 3


def test_a_lost_client_gets_no_more_responses(monkeypatch, caplog):
    """The standard event loop, unlike uvloop, would log a warning for each of those writes."""

    async def serve():
        class Prompt(Heard):
            def headers_received(self, headers, ended):
                client.close()
                self.send_data(b"response")
                protocol.flush()

        protocol = Recorder(ServerConnection())
        protocol.kind = Prompt
        await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, accepted)
        await protocol.closed
        return len(protocol.streams)

    monkeypatch.setattr("grpc_lite.http2.protocol._BATCH", -1.0)
    client, accepted = socket.socketpair()
    with client, asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        client.sendall(PREFACE + settings() + b"".join(map(request, range(1, 41, 2))))
        assert runner.run(serve()) == 20
    assert caplog.messages == []


async def test_nothing_is_written_while_the_transport_takes_nothing(server: Server) -> None:
    await server.hears(request(1))
    server.protocol.pause_writing()
    server.protocol.streams[0].send_data(b"data")
    assert await server.hears(PING_FRAME) == []
    server.protocol.resume_writing()
    assert [each.kind for each in await server.turn()] == [DATA, PING]
    assert len(await server.hears(PING_FRAME)) == 1


async def test_frames_of_a_stream_go_in_order_though_its_handler_sends_when_there_is_room(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Eager(Heard):
        def headers_received(self, headers: Headers, ended: bool) -> None:
            self.left = 400
            self.drained()

        def drained(self) -> None:
            if self.left:
                self.left -= 1
                self.send_data(self.left.to_bytes(2, "big") * 8500)
                server.protocol.flush()

    monkeypatch.setattr("grpc_lite.http2.protocol._SOON", -1.0)
    server.protocol.kind = Eager
    wide = settings((frames.INITIAL_WINDOW_SIZE, 2**24)) + frame(WINDOW_UPDATE, 0, 0, number(2**25))
    sent = await server.hears(request(1) + request(3) + request(5) + wide)
    for stream in (1, 3, 5):
        data = b"".join(each.payload for each in sent if (each.kind, each.stream) == (DATA, stream))
        assert data == b"".join(each.to_bytes(2, "big") * 8500 for each in reversed(range(400)))


@pytest.mark.parametrize("leaves", [False, True])
async def test_a_connection_that_is_held_handles_no_events_until_it_goes_on(server: Server, leaves: bool) -> None:
    class Holding(Heard):
        def headers_received(self, headers: Headers, ended: bool) -> None:
            server.protocol.hold()

    server.protocol.kind = Holding
    await server.hears(request(1) + request(3) + frame(DATA, 0, 1, b"one"))
    assert not server.transport.reads
    await server.hears(frame(DATA, 0, 3, b"three") + frame(RST_STREAM, 0, 1, number(8)))  # It had been read already.
    assert [stream.number for stream in server.protocol.streams] == [1]
    if leaves:
        server.protocol.connection_lost(None)
    else:
        server.protocol.resume()
        assert not server.transport.reads
        server.protocol.resume()
        assert server.transport.reads
    one, three = server.protocol.streams
    assert one.events == [DataCame(b"one", False), Lost(8)]
    assert three.events == [DataCame(b"three", False), Lost(None)][: 1 + leaves]


async def test_the_user_hears_when_a_connection_that_goes_away_may_be_idle(server: Server) -> None:
    await server.hears(request(1) + request(3))
    server.protocol.http2.refuse_requests()
    for stream, rest in zip(server.protocol.streams, (1, 0), strict=True):
        before = server.protocol.farewells
        stream.reset(frames.CANCEL)
        server.protocol.flush_soon()
        await server.turn()
        assert (server.protocol.farewells, len(server.protocol.http2.streams)) == (before + 1, rest)


async def test_no_more_is_kept_than_a_peer_that_reads_nothing_may_ask_for(server: Server) -> None:
    server.protocol.pause_writing()
    await server.hears(PING_FRAME * (3 * MAX_OUTPUT // len(PING_FRAME)))
    assert server.transport.ended
    server.protocol.data_received(PING_FRAME)


async def test_more_than_goes_at_once_goes_in_the_same_turn(server: Server) -> None:
    wide = settings((frames.INITIAL_WINDOW_SIZE, 2**24)) + frame(8, 0, 0, (2**24).to_bytes(4, "big"))
    await server.hears(wide + request(1))
    server.protocol.streams[0].send_data(bytes(3 * MAX_OUTPUT))
    server.protocol.flush_soon()
    assert sum(len(each.payload) for each in await server.turn()) == 3 * MAX_OUTPUT


async def test_a_peer_that_breaks_the_rules_is_told_and_heard_no_more(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("grpc_lite.http2.protocol._LINGER", 0)
    await server.hears(request(1))
    server.protocol.data_received(request(2))
    assert server.transport.ended
    assert goodbye(b"".join(server.transport.writes))[:2] == (1, frames.PROTOCOL_ERROR)
    assert server.protocol.streams[0].events == [HeadersCame(REQUEST, False), Lost(None)]
    server.protocol.data_received(request(3) + PING_FRAME)
    assert len(server.protocol.streams) == 1
    await server.transport.aborted  # It had its time to close its side.


async def test_a_connection_is_closed_once(server: Server) -> None:
    server.protocol.http2.refuse_requests()
    server.protocol.close()
    server.protocol.close()
    assert [each.kind for each in server.transport.written()] == [GOAWAY]
    assert server.transport.ended
    assert not server.transport.aborted.done()
    assert await server.turn() == []


async def test_a_server_that_stops_before_a_connection_is_made_says_goodbye_on_it() -> None:
    connection, transport = AcceptedConnection(AsyncioServer()), Transport()
    connection.go_away()
    await asyncio.sleep(0)
    connection.connection_made(transport)
    assert [each.kind for each in transport.written()[-2:]] == [GOAWAY, PING]


async def test_a_peer_that_is_gone_when_the_connection_is_closed_does_no_harm(server: Server) -> None:
    server.transport.is_gone = True
    server.protocol.close()
    assert server.transport.ended


async def test_a_transport_that_is_closing_already_is_not_closed_again(server: Server) -> None:
    server.protocol.abort()
    server.protocol.close()
    assert server.transport.aborted.done()
    assert not server.transport.ended


async def test_an_abort_before_there_is_a_connection_does_nothing() -> None:
    server = Server()
    server.protocol.abort()
    assert not server.transport.aborted.done()


@pytest.mark.parametrize(
    ("error", "reason"), [(None, "connection closed"), (ConnectionResetError("by peer"), "connection lost: by peer")]
)
async def test_all_streams_are_lost_with_the_transport(server: Server, error: Exception | None, reason: str) -> None:
    await server.hears(request(1))
    server.protocol.streams[0].send_data(b"in vain")
    server.protocol.connection_lost(error)
    assert server.protocol.closed.done()
    assert server.protocol.streams[0].events[1:] == [Lost(None)]
    assert server.protocol.streams[0].reason == reason
    assert await server.turn() == []
