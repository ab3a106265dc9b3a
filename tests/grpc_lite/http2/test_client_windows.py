"""Flow control of our HTTP/2 client."""

import h2.config
import h2.connection
import h2.events
import pytest
from h2.settings import SettingCodes

from grpc_lite.http2 import frames
from grpc_lite.http2.connection import (
    CONNECTION_WINDOW,
    MAX_OUTPUT,
    STREAM_WINDOW,
    WINDOW_STEP,
)
from grpc_lite.http2.frames import LARGEST_FRAME, WINDOW
from grpc_lite.http2.headers import encode_literally
from tests.grpc_lite.http2.client_peers import ANSWER, Server, answered, begun
from tests.grpc_lite.http2.peers import (
    DATA,
    END_STREAM,
    WINDOW_UPDATE,
    DataCame,
    Heard,
    Meter,
    RoomMade,
    frame,
    frames_in,
    goodbye,
    hear,
    number,
    settings,
    take_all,
)

# -- what there is room for -------------------------------------------------------------------------------------------


def test_no_more_is_sent_than_there_is_room_for() -> None:
    server = Server()
    stream = server.open()
    data = bytes(range(256)) * 1024
    stream.send_data(data)
    server.exchange()
    assert server.received(stream) == data[:WINDOW]
    assert stream.unsent == len(data) - WINDOW
    while stream.unsent:
        assert RoomMade() not in stream.events
        before = len(server.received(stream))
        server.http.acknowledge_received_data(before - (len(data) - WINDOW - stream.unsent), stream.number)
        server.events = [h2.events.DataReceived(stream_id=stream.number, data=server.received(stream))]
        server.exchange()
        assert len(server.received(stream)) > before
    assert server.received(stream) == data
    assert stream.events == [RoomMade()]


def test_the_peer_may_send_frames_of_the_largest_size() -> None:
    server = Server()
    stream = server.open()
    server.http.send_headers(stream.number, ANSWER)
    assert server.http.max_outbound_frame_size == LARGEST_FRAME
    server.http.send_data(stream.number, bytes(LARGEST_FRAME))
    server.exchange()
    assert DataCame(bytes(LARGEST_FRAME), False) in stream.events


def test_frames_and_windows_grow_as_the_peer_allows() -> None:
    server = Server({SettingCodes.INITIAL_WINDOW_SIZE: 2**20, SettingCodes.MAX_FRAME_SIZE: 2**17})
    server.http.increment_flow_control_window(2**20)
    stream = server.open()
    stream.send_data(bytes(2**20))
    server.exchange()
    sizes = [len(event.data) for event in server.heard(h2.events.DataReceived)]
    assert sum(sizes) == 2**20
    assert max(sizes) == LARGEST_FRAME


def test_the_connection_has_a_window_of_its_own() -> None:
    server = Server({SettingCodes.INITIAL_WINDOW_SIZE: 2 * WINDOW})
    stream = server.open()
    stream.send_data(bytes(2 * WINDOW))
    server.exchange()
    assert len(server.received(stream)) == WINDOW
    server.http.increment_flow_control_window(WINDOW)
    server.exchange()
    assert len(server.received(stream)) == 2 * WINDOW


def test_small_pieces_use_up_the_windows_as_well() -> None:
    client, (one, two) = begun(2)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 2**20)))
    take_all(client)
    for stream in (one, two) * 5:
        stream.send_data(bytes(10_000))
    assert sum(len(each.payload) for each in frames_in(take_all(client))) == WINDOW
    assert one.unsent + two.unsent == 100_000 - WINDOW


def test_a_window_that_shrinks_below_what_was_sent_holds_back_what_follows() -> None:
    server = Server()
    stream = server.open()
    stream.send_data(bytes(1000))
    server.exchange()
    server.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 10})
    server.exchange()
    stream.send_data(b"later")
    server.exchange()
    assert len(server.received(stream)) == 1000
    server.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1005})
    server.exchange()
    assert server.received(stream)[1000:] == b"later"


def test_a_window_that_opens_is_used_by_its_stream_alone() -> None:
    client, (one, two) = begun(2)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 0)))
    for stream in (one, two):
        stream.send_data(b"abc")
    take_all(client)
    hear(client, frame(WINDOW_UPDATE, 0, two.number, number(2)))
    assert take_all(client) == frame(DATA, 0, two.number, b"ab")
    hear(client, frame(WINDOW_UPDATE, 0, one.number, number(9)))
    assert take_all(client) == frame(DATA, 0, one.number, b"abc")


def test_streams_share_the_connections_window() -> None:
    client, (large, small) = begun(2)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 2**20)))
    large.send_data(bytes(2**20))
    small.send_data(b"small")
    take_all(client)
    opened = 0
    while small.unsent:
        hear(client, frame(WINDOW_UPDATE, 0, 0, number(1000)))
        opened += 1000
    assert opened <= 2000
    assert large.unsent > 2**19


def test_streams_that_wait_for_the_connections_window_all_get_on() -> None:
    client, streams = begun(4)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 2**20)))
    streams[0].send_data(bytes(WINDOW))
    take_all(client)
    for stream in streams:
        stream.send_data(bytes(10_000))
    for _ in range(8):
        take_all(client)
        hear(client, frame(WINDOW_UPDATE, 0, 0, number(1000)))
    take_all(client)
    assert [stream.unsent for stream in streams] == [8000] * 4


def test_a_stream_whose_own_window_is_closed_does_not_hold_up_others() -> None:
    client, (stuck, other) = begun(2)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 10)))
    stuck.send_data(bytes(100))
    take_all(client)
    other.send_data(b"through")
    assert take_all(client) == frame(DATA, 0, other.number, b"through")


def test_not_all_is_made_ready_at_once() -> None:
    client, (one, two) = begun(2)
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 2**24)) + frame(WINDOW_UPDATE, 0, 0, number(2**24)))
    take_all(client)
    for stream in (one, two):
        stream.send_data(bytes(2**21))
    seen = {1: 0, 3: 0}
    while part := client.data_to_send():
        assert len(part) <= MAX_OUTPUT + LARGEST_FRAME + 9
        for each in frames_in(bytes(part)):
            seen[each.stream] += len(each.payload)
        assert abs(seen[1] - seen[3]) <= 2 * MAX_OUTPUT
    assert seen == {1: 2**21, 3: 2**21}


def test_data_waits_in_its_stream_while_much_output_does() -> None:
    client, (stream,) = begun()
    hear(client, settings((frames.INITIAL_WINDOW_SIZE, 2**24)) + frame(WINDOW_UPDATE, 0, 0, number(2**24)))
    for _ in range(MAX_OUTPUT // 10_000 + 1):
        stream.send_data(bytes(10_000))
    assert not stream.unsent
    stream.send_data(b"later")
    stream.send_data(b", too")
    assert stream.unsent == 10
    assert take_all(client).endswith(frame(DATA, 0, stream.number, b"later, too"))
    assert stream.events == [RoomMade()]


def test_trailers_go_behind_data_that_waits() -> None:
    server = Server()
    stream = server.open()
    stream.send_data(bytes(WINDOW + 1))
    stream.send_trailers(encode_literally(((b"some", b"trailer"),)))
    server.exchange()
    assert not server.heard(h2.events.TrailersReceived)
    assert not stream.sent_all
    server.http.acknowledge_received_data(WINDOW, stream.number)
    server.exchange()
    assert len(server.received(stream)) == WINDOW + 1
    (trailers,) = server.heard(h2.events.TrailersReceived)
    assert trailers.headers == [(b"some", b"trailer")]
    assert stream.sent_all
    assert stream.events == []


@pytest.mark.parametrize("pieces", [[bytes(WINDOW + 1)], [bytes(WINDOW + 1), b""], [bytes(WINDOW), bytes(1)]])
def test_the_end_waits_for_the_data_before_it(pieces: list[bytes]) -> None:
    client, (stream,) = begun()
    for piece in pieces:
        stream.send_data(piece, ended=piece is pieces[-1])
    assert not any(each.flags & END_STREAM for each in frames_in(take_all(client)))
    assert not stream.sent_all
    hear(client, frame(WINDOW_UPDATE, 0, 0, number(10)) + frame(WINDOW_UPDATE, 0, stream.number, number(10)))
    assert take_all(client) == frame(DATA, END_STREAM, stream.number, b"\0")
    assert stream.sent_all


def test_the_end_needs_no_window() -> None:
    client, (stream,) = begun()
    stream.send_data(bytes(WINDOW))
    take_all(client)
    stream.send_data(b"", ended=True)
    assert take_all(client) == frame(DATA, END_STREAM, stream.number)


# -- what comes takes room --------------------------------------------------------------------------------------------


def test_the_peer_may_answer_with_any_amount_that_is_used() -> None:
    server = Server()
    stream = server.open(Meter)
    server.http.send_headers(stream.number, ANSWER)
    size = 10_000
    for _ in range(3 * CONNECTION_WINDOW // 2 // size):
        server.http.send_data(stream.number, bytes(size))
        server.exchange()
    assert stream.total == 3 * CONNECTION_WINDOW // 2 // size * size


def filled(stream: Heard, size: int) -> bytes:
    """So many bytes of data for a stream."""
    return b"".join(frame(DATA, 0, stream.number, bytes(min(16_384, size - at))) for at in range(0, size, 16_384))


def test_a_peer_that_ignores_the_window_of_a_stream_is_refused() -> None:
    client, (stream,) = answered()
    hear(client, filled(stream, STREAM_WINDOW))
    assert not client.has_failed
    hear(client, frame(DATA, 0, stream.number, b"x"))
    assert client.has_failed
    assert goodbye(take_all(client))[1] == frames.FLOW_CONTROL_ERROR


def test_data_that_is_used_makes_room_for_as_much() -> None:
    client, (stream,) = answered()
    hear(client, filled(stream, STREAM_WINDOW))
    stream.consume(WINDOW_STEP - 1)
    assert not take_all(client)
    stream.consume(1)
    assert take_all(client) == frame(WINDOW_UPDATE, 0, stream.number, number(WINDOW_STEP))
    hear(client, filled(stream, WINDOW_STEP))
    assert not client.has_failed
    hear(client, frame(DATA, 0, stream.number, b"x"))
    assert client.has_failed


@pytest.mark.parametrize("has_ended", [False, True])
def test_all_data_makes_room_on_the_connection_when_it_comes(has_ended: bool) -> None:
    client, streams = answered(CONNECTION_WINDOW // 2 // STREAM_WINDOW + 1)
    updates = []
    for stream in streams:
        if has_ended:
            stream.reset(frames.CANCEL)
        hear(client, filled(stream, STREAM_WINDOW))
        updates += [each for each in frames_in(take_all(client)) if each.kind == WINDOW_UPDATE]
    (update,) = updates
    assert update.stream == 0
    assert CONNECTION_WINDOW // 2 < int.from_bytes(update.payload, "big") < CONNECTION_WINDOW // 2 + LARGEST_FRAME


def test_no_room_is_made_on_a_stream_that_the_peer_has_ended() -> None:
    client, (stream,) = answered()
    hear(client, filled(stream, STREAM_WINDOW) + frame(DATA, END_STREAM, stream.number))
    stream.consume(STREAM_WINDOW)
    assert not take_all(client)
