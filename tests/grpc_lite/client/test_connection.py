"""How connections and the calls on them end if the peer fails or violates the protocol."""

import asyncio
import contextlib
import gc
import queue
import socket
import threading
import time
import weakref
from typing import Any

import grpc
import pytest

from grpc_lite.addresses import connect
from grpc_lite.client.connection import GrpcConnection
from grpc_lite.messages import frame
from grpc_lite.status import CallError
from pyraft_lite.testing.processes import free_ports
from tests.grpc_lite.h2_client import compressed_frame
from tests.grpc_lite.h2_peer import (
    DONE,
    OK,
    Http,
    Script,
    answer,
    connected,
    established,
    ignore,
    note_probes,
    respond,
    running,
)
from tests.support.platforms import needs_loopback_range

WAIT_TIMEOUT = 30.0


class Outcome:
    """The recorded events of a call."""

    def __init__(self, address: str) -> None:
        self.messages: list[bytes] = []
        self.ended: asyncio.Future[tuple[grpc.StatusCode, str]] = asyncio.get_running_loop().create_future()
        self.connection = GrpcConnection(address)
        self.call = self.connection.call("/Echo/Stream", self.messages.append, self._end)

    def _end(self, code: grpc.StatusCode, details: str) -> None:
        self.ended.set_result((code, details))  # fails if it is called twice


async def outcome_of(script: Script) -> tuple[grpc.StatusCode, str, list[bytes]]:
    async with running(script, at_once=True) as peer:
        outcome = Outcome(peer.address)
        code, details = await outcome.ended
        outcome.connection.disconnect()
        await outcome.connection.closed
        return code, details, outcome.messages


async def test_messages_arrive_until_the_status_does():
    trailers = [(b"grpc-status", b"14"), (b"grpc-message", b"gone %C3%A9 100%25")]
    script = answer(*OK, data=frame(b"one") + frame(b"") + frame(b"three"), trailers=trailers)
    assert await outcome_of(script) == (grpc.StatusCode.UNAVAILABLE, "gone é 100%", [b"one", b"", b"three"])


async def test_a_message_may_come_in_parts():
    def script(http: Http, stream: int) -> None:
        http.send_headers(stream, OK)
        for part in b"\0\0\0\0\x08.", frame(b"in"), frame(b"out"):
            http.send_data(stream, part)
        http.send_headers(stream, DONE, end_stream=True)

    assert await outcome_of(script) == (grpc.StatusCode.OK, "", [b"." + frame(b"in"), b"out"])


async def test_a_status_may_come_alone():
    script = answer(*OK, (b"grpc-status", b"12"))
    assert await outcome_of(script) == (grpc.StatusCode.UNIMPLEMENTED, "", [])


@pytest.mark.parametrize(
    ("script", "code", "details"),
    [
        (answer((b":status", b"503")), grpc.StatusCode.UNAVAILABLE, "HTTP status 503"),
        (answer((b":status", b"400")), grpc.StatusCode.INTERNAL, "HTTP status 400"),
        (answer((b":status", b"401")), grpc.StatusCode.UNAUTHENTICATED, "HTTP status 401"),
        (answer((b":status", b"403")), grpc.StatusCode.PERMISSION_DENIED, "HTTP status 403"),
        (answer((b":status", b"404")), grpc.StatusCode.UNIMPLEMENTED, "HTTP status 404"),
        (answer((b":status", b"418")), grpc.StatusCode.UNKNOWN, "HTTP status 418"),
        (
            answer((b":status", b"200"), (b"content-type", b"text/html"), data=b"<html>"),
            grpc.StatusCode.UNKNOWN,
            "not gRPC",
        ),
        (answer(*OK, data=frame(b"one")), grpc.StatusCode.INTERNAL, "without a status"),
        (answer(*OK), grpc.StatusCode.INTERNAL, "without a status"),
        (answer(*OK, (b"grpc-status", b"x")), grpc.StatusCode.UNKNOWN, ""),
        (
            answer(*OK, data=compressed_frame(b"one"), trailers=DONE),
            grpc.StatusCode.INTERNAL,
            "compressed",
        ),
        (
            answer(*OK, (b"grpc-encoding", b"snappy"), data=compressed_frame(b"one"), trailers=DONE),
            grpc.StatusCode.INTERNAL,
            "invalid grpc-encoding 'snappy': want one of identity,gzip,deflate",
        ),
        (answer(*OK, data=b"\xffjunk!", trailers=DONE), grpc.StatusCode.INTERNAL, "invalid compressed flag"),
        (
            answer(*OK, data=b"\0\xff\xff\xff\xff", trailers=DONE),
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            "larger than max",
        ),
        (answer(*OK, (b"grpc-status", b"0" * 5000)), grpc.StatusCode.UNKNOWN, ""),
        (answer((b":status", b"9" * 5000)), grpc.StatusCode.UNKNOWN, "HTTP status 999"),
        (lambda http, stream: http.reset_stream(stream, 0), grpc.StatusCode.INTERNAL, "reset"),
        (lambda http, stream: http.reset_stream(stream, 8), grpc.StatusCode.CANCELLED, "reset"),
        (lambda http, stream: http.reset_stream(stream, 7), grpc.StatusCode.UNAVAILABLE, "reset"),
        (lambda http, stream: http.reset_stream(stream, 2), grpc.StatusCode.INTERNAL, "reset"),
        (lambda http, _: http.close_connection(11, last_stream_id=0), grpc.StatusCode.UNAVAILABLE, "GOAWAY"),
        (lambda http, _: http.close_connection(2, last_stream_id=1), grpc.StatusCode.UNAVAILABLE, "GOAWAY"),
    ],
)
async def test_every_other_end_has_its_status(script, code, details):
    got, said, _ = await outcome_of(script)
    assert got is code
    assert details in said


async def test_a_server_without_http2_is_disconnected():
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as server:
        outcome = Outcome(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        code, details = await outcome.ended
        await outcome.connection.closed
    assert code is grpc.StatusCode.UNAVAILABLE
    assert "HTTP/2 protocol error" in details


@pytest.mark.parametrize("address", ["refused", "nobody.invalid:1", "no address"])
async def test_an_unreachable_server_is_unavailable(address):
    if address == "refused":
        address = f"127.0.0.1:{free_ports(1)[0]}"
    outcome = Outcome(address)
    outcome.call.send(b"in vain")
    code, _ = await outcome.ended
    await outcome.connection.closed
    assert code is grpc.StatusCode.UNAVAILABLE


async def test_a_closed_connection_reports_nothing():
    async with running(respond(b"one"), at_once=True) as peer:
        for begun in (False, True):
            outcome = Outcome(peer.address)
            if begun:
                await asyncio.sleep(0)  # the first step of connecting
            outcome.call.cancel()
            outcome.connection.disconnect()
            await outcome.connection.closed
            assert not outcome.ended.done()
            assert outcome.messages == []


async def test_a_closed_connection_waits_for_no_deadline():
    async with running(respond(b"yes")) as peer:
        connection = GrpcConnection(peer.address)
        for timeout in WAIT_TIMEOUT, WAIT_TIMEOUT / 2:
            assert await connection.unary_unary("/Echo/Unary")(b"", timeout=timeout) == b"yes"
        connection.disconnect()
        await connection.closed
        kept = weakref.ref(connection)
        del connection
        async with asyncio.timeout(WAIT_TIMEOUT / 4):
            while kept() is not None:  # Its last probe is due soon.
                await asyncio.sleep(0.05)
                gc.collect()


async def test_a_closed_connection_refuses_calls():
    async with running(respond(b"yes")) as peer:
        connection = GrpcConnection(peer.address)
        await established(connection)
        connection.disconnect()
        await connection.closed
        with pytest.raises(CallError, match="UNAVAILABLE: the connection is closed"):
            await connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT)


# -- the connection ----------------------------------------------------------------------------------------------------


async def test_a_busy_client_takes_no_server_for_dead(monkeypatch):
    monkeypatch.setattr("grpc_lite.client.connection.PROBE_INTERVAL", 0.05)
    servers: queue.Queue[tuple[str, asyncio.AbstractEventLoop]] = queue.Queue()
    ended = threading.Event()

    async def serve() -> None:
        async with running(ignore) as peer:
            servers.put((peer.address, asyncio.get_running_loop()))
            await asyncio.to_thread(ended.wait)

    turn = threading.Barrier(2, timeout=WAIT_TIMEOUT)

    async def take_turns() -> None:
        """Lets the server answer only while the client is busy, and makes the client wait until it has."""
        for _ in range(21):
            await asyncio.sleep(0.01)
            turn.wait()
            turn.wait()

    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    try:
        address, server_loop = servers.get()
        connection = GrpcConnection(address)
        await established(connection)
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        asyncio.run_coroutine_threadsafe(take_turns(), server_loop)
        turn.wait()
        for _ in range(20):
            turn.wait()
            time.sleep(0.1)  # noqa: ASYNC251  # The client is busy, and the server is not.
            turn.wait()
            await asyncio.sleep(0)
        turn.wait()
        assert not call.done()
        call.cancel()
        connection.disconnect()
        await connection.closed
    finally:
        ended.set()
        await asyncio.to_thread(thread.join)


async def test_an_attempt_to_connect_times_out(monkeypatch):
    monkeypatch.setattr("grpc_lite.client.connection.CONNECT_TIMEOUT", 0.1)
    # A listener whose backlog is full leaves new connections without an answer.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        place = listener.getsockname()
        with socket.create_connection(place):
            connection = GrpcConnection(f"127.0.0.1:{place[1]}")
            with pytest.raises(CallError, match=r"^UNAVAILABLE: failed to connect: no answer for 0\.1 s$"):
                await connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT)
            await connection.closed
            assert not connection.is_connected


@pytest.mark.virtual_time
async def test_a_busy_client_has_time_to_connect(monkeypatch):
    monkeypatch.setattr("grpc_lite.client.connection.CONNECT_TIMEOUT", 0.1)
    async with running(respond(b"pong")) as peer, connected(peer.address) as connection:
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await asyncio.sleep(0)
        asyncio.get_running_loop().clock.now += 0.2  # As long as thousands of further calls take.
        assert await call == b"pong"


async def test_tcp_looks_whether_the_peer_is_still_there(monkeypatch):
    kept: list[socket.socket] = []
    monkeypatch.setattr("grpc_lite.addresses.set_options", kept.append)
    async with running(ignore) as peer, connected(peer.address) as connection:
        await established(connection)
        assert [each.getpeername() for each in kept] == [("127.0.0.1", int(peer.address.rpartition(":")[2]))]


async def test_a_silent_connection_is_given_up():
    async with running(ignore) as peer:
        connection = GrpcConnection(peer.address)
        await established(connection)
        other = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await peer.until(lambda: bool(peer.received))
        with pytest.raises(CallError):
            await connection.unary_unary("/Echo/Unary")(b"", timeout=0.05)
        assert not connection.accepts_calls
        assert not connection.closed.done(), "another call may still be answered"
        respond(b"late")(peer.https[0], 1)
        peer.flush()
        assert await other == b"late"
        await connection.closed


@pytest.mark.virtual_time
async def test_a_connection_that_brings_anything_is_kept():
    def ping(http: Http, stream: int) -> None:
        http.ping(b"anything")

    async with running(ping) as peer, connected(peer.address) as connection:
        for _ in range(2):
            with pytest.raises(CallError):
                await connection.unary_unary("/Echo/Unary")(b"", timeout=0.05)
        assert connection.accepts_calls


async def test_after_goaway_only_open_calls_are_answered():
    async with running(ignore) as peer:
        connection = GrpcConnection(peer.address)
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await peer.until(lambda: bool(peer.received))
        peer.say_goodbye(last=1)
        await peer.until(lambda: peer.pongs == 1)
        assert not connection.accepts_calls
        respond(b"last")(peer.https[0], 1)
        peer.flush()
        assert await call == b"last"
        await connection.closed


@pytest.mark.parametrize("first", [True, False])
async def test_one_that_is_retired_without_a_call_closes(first):
    async with running(ignore) as peer:
        connection = GrpcConnection(peer.address)
        if first:
            await established(connection)
        connection.retire()
        assert not connection.accepts_calls
        await connection.closed


@pytest.mark.parametrize("made", [True, False])
async def test_a_connection_closed_during_the_attempt_leaves_nothing(monkeypatch, made):
    async with running(ignore) as peer:
        connection = GrpcConnection(peer.address)
        loop = asyncio.get_running_loop()
        connection_made = connection.connection_made

        def close_when_made(transport: asyncio.BaseTransport) -> None:
            connection_made(transport)
            connection.disconnect()

        async def close_before(*arguments: Any, **more: Any) -> socket.socket:
            connected = await connect(*arguments, **more)
            loop.call_soon(connection.disconnect)
            return connected

        if made:
            monkeypatch.setattr(connection, "connection_made", close_when_made)
        else:
            monkeypatch.setattr("grpc_lite.client.connection.connect", close_before)
        async with asyncio.timeout(WAIT_TIMEOUT):
            await connection.closed
            await peer.until(lambda: peer.connections == peer.closed == 1)


@pytest.mark.virtual_time
async def test_a_server_that_answers_probes_keeps_its_connection(monkeypatch):
    probes = note_probes(monkeypatch)
    async with running(ignore) as peer:
        outcome = Outcome(peer.address)
        for _ in range(5):
            await asyncio.wait_for(probes.get(), WAIT_TIMEOUT)
        outcome.connection.disconnect()


@needs_loopback_range
@pytest.mark.parametrize("hangs", [True, False])
async def test_the_next_address_of_a_name_is_tried(monkeypatch, hangs):
    (port,) = free_ports(1)
    really = socket.getaddrinfo

    def getaddrinfo(host: str | None, *others: Any, **more: Any) -> list[Any]:
        if host != "peer.test":
            return really(host, *others, **more)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in ("127.0.0.2", "127.0.0.1")]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with contextlib.ExitStack() as stack:
        if hangs:
            listener = stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
            for _ in range(4):  # More than wait to be accepted: Linux answers no further ones.
                waiting = stack.enter_context(socket.socket())
                waiting.setblocking(False)
                waiting.connect_ex(listener.getsockname())
        async with running(respond(b"pong"), f"127.0.0.1:{port}"):
            connection = GrpcConnection(f"peer.test:{port}")
            assert await connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT) == b"pong"
            connection.disconnect()
