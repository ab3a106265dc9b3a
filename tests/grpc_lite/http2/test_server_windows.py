"""Flow control of our HTTP/2 server."""

import h2.config
import h2.connection
import h2.events
import pytest

from grpc_lite.http2 import frames
from grpc_lite.http2.connection import (
    CONNECTION_WINDOW,
    STREAM_WINDOW,
)
from grpc_lite.http2.frames import LARGEST_FRAME, MAX_FRAME, MAX_WINDOW, WINDOW
from tests.grpc_lite.http2.peers import (
    DATA,
    RST_STREAM,
    WINDOW_UPDATE,
    Frame,
    Meter,
    RoomMade,
    frame,
    number,
    settings,
)
from tests.grpc_lite.http2.server_peers import BEGUN, FLOW, OK, TRAILERS, Client, Server, filled, request

# -- flow control -----------------------------------------------------------------------------------------------------


def test_no_more_is_sent_than_the_client_has_room_for() -> None:
    client = Client()
    stream = client.open(ended=True)
    stream.send_headers(OK)
    data = bytes(range(256)) * 1024
    stream.send_data(data)
    stream.send_trailers(TRAILERS)
    client.exchange()
    assert client.received(stream) == data[:WINDOW]
    assert stream.unsent == len(data) - WINDOW
    client.http.increment_flow_control_window(2**20)
    client.exchange()
    assert client.received(stream) == data[:WINDOW]
    client.http.increment_flow_control_window(2**20, stream.number)
    client.exchange()
    assert client.received(stream) == data
    assert client.heard(h2.events.TrailersReceived)
    assert not client.server.streams


def test_a_stream_tells_when_all_that_waited_has_gone() -> None:
    server = Server()
    server.hears(BEGUN)
    stream = server.streams[1]
    stream.send_data(bytes(WINDOW))
    stream.events.clear()
    stream.send_data(b"wait")
    server.hears(frame(WINDOW_UPDATE, 0, 0, number(10)))
    assert server.hears(frame(WINDOW_UPDATE, 0, 1, number(3))) == [Frame(DATA, 0, 1, b"wai")]
    assert stream.events == []
    assert server.hears(frame(WINDOW_UPDATE, 0, 1, number(1))) == [Frame(DATA, 0, 1, b"t")]
    assert stream.events == [RoomMade()]


def test_windows_follow_the_clients_settings_even_below_nothing() -> None:
    server = Server()
    server.hears(settings((frames.INITIAL_WINDOW_SIZE, 3)), BEGUN)
    stream = server.streams[1]
    stream.send_data(b"abcdefghij")
    assert server.hears() == [Frame(DATA, 0, 1, b"abc")]
    server.hears(settings((frames.INITIAL_WINDOW_SIZE, 1)))
    assert server.hears(frame(WINDOW_UPDATE, 0, 1, number(2))) == []
    assert server.hears(frame(WINDOW_UPDATE, 0, 1, number(1))) == [Frame(DATA, 0, 1, b"d")]
    assert server.hears(settings((frames.INITIAL_WINDOW_SIZE, 0), (frames.INITIAL_WINDOW_SIZE, 2)))[-1] == (
        DATA,
        0,
        1,
        b"e",
    )


def test_frames_are_no_longer_than_the_client_takes() -> None:
    for wanted, longest in ((MAX_FRAME, MAX_FRAME), (20_000, 20_000), (2**24 - 1, LARGEST_FRAME)):
        server = Server()
        room = settings((frames.MAX_FRAME_SIZE, wanted), (frames.INITIAL_WINDOW_SIZE, MAX_WINDOW))
        server.hears(room, frame(WINDOW_UPDATE, 0, 0, number(2**20)), BEGUN)
        server.streams[1].send_data(bytes(LARGEST_FRAME + 10))
        sizes = [len(each.payload) for each in server.hears()]
        assert max(sizes) == longest
        assert sum(sizes) == LARGEST_FRAME + 10


@pytest.mark.parametrize("length", [MAX_FRAME, LARGEST_FRAME])
def test_the_client_may_send_any_amount_that_is_used(length: int) -> None:
    client = Client(kind=Meter)
    stream = client.open()
    size = 2 * CONNECTION_WINDOW
    for _ in range(0, size, length):
        client.http.send_data(stream.number, bytes(length))
        client.exchange()
    assert stream.total == size


def test_a_client_that_ignores_the_window_of_a_stream_is_refused() -> None:
    server = Server()
    assert server.hears(BEGUN, filled(1, STREAM_WINDOW)) == []
    assert server.refuses(frame(DATA, 0, 1, b"x")) == (FLOW, "data beyond the window of stream 1")


@pytest.mark.parametrize("end", ["answered", "reset by the client", "reset by us"])
def test_a_stream_that_has_ended_holds_nothing(end: str) -> None:
    server = Server()
    for stream in range(1, 9, 2):
        server.hears(request(stream), filled(stream, STREAM_WINDOW, ended=end == "answered"))
        assert len(server.streams[stream].received) == STREAM_WINDOW
        if end == "answered":
            server.streams[stream].send_trailers(TRAILERS)
        elif end == "reset by us":
            server.streams[stream].reset(frames.CANCEL)
        else:
            server.hears(frame(RST_STREAM, 0, stream, number(frames.CANCEL)))
        server.streams[stream].consume(STREAM_WINDOW)  # No more than it holds.
        assert not server.http.unread
