"""Calls on a connection: their responses, how they end early, and that they do not affect each other."""

import asyncio
from collections.abc import AsyncIterator
from time import monotonic
from typing import Any

import grpc
import pytest

from grpc_lite.client.base_call import CallbackCall
from grpc_lite.client.channel import Channel
from grpc_lite.client.connection import GrpcConnection
from grpc_lite.http2.client_rules import ClientConnection
from grpc_lite.messages import MAX_MESSAGE_BYTES, frame
from grpc_lite.server.server import AsyncioServer
from grpc_lite.status import CallError
from raftexample.pb.example_pb2 import (
    AddWordRequest,
    AddWordsRequest,
    GetWordsRequest,
)
from raftexample.pb.example_pb2_grpc import ExampleStub, add_ExampleServicer_to_server
from tests.grpc_lite.echo_service import WordLengths, echoing
from tests.grpc_lite.h2_client import compressed_frame
from tests.grpc_lite.h2_peer import DONE, OK, Http, answer, connected, established, ignore, respond, running
from tests.transport.peers import listening

CANCEL = 8
WAIT_TIMEOUT = 30.0


@pytest.mark.parametrize(
    "script",
    [
        lambda http, stream: http.send_headers(stream, [(b":status", b"503")]),
        lambda http, stream: (
            http.send_headers(stream, OK),
            http.send_data(stream, compressed_frame(b"one")),
        ),
    ],
)
async def test_a_call_that_the_server_ends_is_reset(script):
    async with running(script, at_once=True) as peer:
        calls = Calls(peer.address, 1)
        await calls.ends[0]
        assert await peer.resets.get() == (1, CANCEL)
        await calls.close()


async def test_a_cancelled_call_reports_nothing_more():
    script = answer(*OK, data=frame(b"one") + frame(b"two"), trailers=DONE)
    async with running(script, at_once=True) as peer:
        connection = GrpcConnection(peer.address)
        heard: list[bytes] = []
        ended: list[grpc.StatusCode] = []

        def hear(message: bytes) -> None:
            heard.append(message)
            call.cancel()

        call = connection.call("/Echo/Stream", hear, lambda code, _: ended.append(code))
        assert await peer.resets.get() == (1, CANCEL)
        connection.disconnect()
        await connection.closed
        assert (heard, ended) == ([b"one"], [])


class Calls:
    """Calls on one connection, with their recorded events."""

    def __init__(self, address: str, count: int, method: str = "/test.Echo/Chat") -> None:
        self.connection = GrpcConnection(address)
        self.messages: list[list[bytes]] = [[] for _ in range(count)]
        self.heard: asyncio.Queue[bytes] = asyncio.Queue()
        self.ends: list[asyncio.Future[tuple[grpc.StatusCode, str]]] = []
        self.calls = [self._begin(method, messages) for messages in self.messages]

    def _begin(self, method: str, messages: list[bytes]) -> CallbackCall:
        ended: asyncio.Future[tuple[grpc.StatusCode, str]] = asyncio.get_running_loop().create_future()
        self.ends.append(ended)

        def hear(message: bytes) -> None:
            messages.append(message)
            self.heard.put_nowait(message)

        return self.connection.call(method, hear, lambda code, details: ended.set_result((code, details)))

    async def close(self) -> None:
        self.connection.disconnect()
        await self.connection.closed


SUCCESS = (grpc.StatusCode.OK, "")


async def test_calls_at_once_do_not_mix():
    async with echoing(AsyncioServer()) as (_, address):
        calls = Calls(address, 3)
        sent = [[b"%d of %d" % (each, number) for each in range(50)] for number in range(3)]
        for row in zip(*sent, strict=True):
            for call, message in zip(calls.calls, row, strict=True):
                call.send(message)
        for call in calls.calls:
            call.send(b"last", last=True)
        assert await asyncio.gather(*calls.ends) == [SUCCESS] * 3
        assert calls.messages == [[*each, b"last"] for each in sent]
        await calls.close()


async def test_messages_larger_than_any_window_get_through():
    async with echoing(AsyncioServer()) as (_, address):
        calls = Calls(address, 3)
        large = bytes(range(256)) * (MAX_MESSAGE_BYTES // 256)
        for call in calls.calls:
            call.send(large)
            call.send(b"small", last=True)
        assert await asyncio.gather(*calls.ends) == [SUCCESS] * 3
        assert calls.messages == [[large, b"small"]] * 3
        await calls.close()


async def test_a_cancelled_call_leaves_the_others_alone():
    async with echoing(AsyncioServer()) as (service, address):
        calls = Calls(address, 2)
        sleeping = Calls(address, 1, "/test.Echo/Sleep")
        sleeping.calls[0].send(b"", last=True)
        await service.started.wait()
        sleeping.calls[0].cancel()
        calls.calls[0].cancel()
        assert await service.ended == "cancelled"
        calls.calls[1].send(b"goes on", last=True)
        assert await calls.ends[1] == SUCCESS
        assert calls.messages == [[], [b"goes on"]]
        assert not calls.ends[0].done()
        assert not sleeping.ends[0].done()
        await calls.close()
        await sleeping.close()


async def test_a_call_that_the_server_ends_early_sends_no_more():
    async with echoing(AsyncioServer()) as (_, address):
        calls = Calls(address, 2, "/test.Echo/StatusAfter")
        calls.calls[0].send(b"one")
        assert await calls.ends[0] == (grpc.StatusCode.DATA_LOSS, "after one")
        calls.calls[0].send(b"in vain", last=True)
        calls.calls[1].send(b"two")
        assert await calls.ends[1] == (grpc.StatusCode.DATA_LOSS, "after one")
        assert calls.messages == [[b"one"], [b"two"]]
        await calls.close()


async def test_goaway_ends_the_calls_without_an_answer():
    numbers: list[int] = []

    def script(http: Http, _: int) -> None:
        numbers.append(2 * len(numbers) + 1)
        if len(numbers) == 3:
            http.send_headers(numbers[0], OK)
            http.send_headers(numbers[0], [(b"grpc-status", b"0")], end_stream=True)
            http.send_headers(numbers[1], OK)
            http.send_data(numbers[1], frame(b"so far"))
            http.close_connection(0, last_stream_id=numbers[1])

    async with running(script, at_once=True) as peer:
        calls = Calls(peer.address, 3)
        assert await calls.ends[0] == SUCCESS
        code, details = await calls.ends[2]
        assert code is grpc.StatusCode.UNAVAILABLE
        assert "GOAWAY" in details
        assert not calls.ends[1].done()
        assert calls.messages[1] == [b"so far"]
        await calls.close()
        assert (await calls.ends[1])[0] is grpc.StatusCode.UNAVAILABLE


async def test_all_calls_end_with_their_connection():
    async with echoing(AsyncioServer()) as (_, address):
        calls = Calls(address, 3)
        for call in calls.calls:
            call.send(b"request")
            await calls.heard.get()
        await calls.close()
        assert {code for code, _ in await asyncio.gather(*calls.ends)} == {grpc.StatusCode.UNAVAILABLE}


async def test_calls_that_begin_together_go_together(monkeypatch):
    async with echoing(AsyncioServer()) as (_, address):
        connection = GrpcConnection(address)
        await connection.unary_unary("/test.Echo/Echo")(b"first", timeout=30)
        written: list[bytearray] = []
        data_to_send = ClientConnection.data_to_send

        def watch(client: ClientConnection) -> bytearray:
            if data := data_to_send(client):
                written.append(data)
            return data

        monkeypatch.setattr(ClientConnection, "data_to_send", watch)
        monkeypatch.setattr("grpc_lite.http2.protocol._SOON", -1.0)
        await asyncio.gather(
            *(connection.unary_unary("/test.Echo/Echo")(b"%d" % each, timeout=30) for each in range(10))
        )
        assert len(written) == 1
        connection.disconnect()
        await connection.closed


async def test_an_error_in_the_requests_is_raised():
    async def requests() -> AsyncIterator[bytes]:
        yield b"one"
        raise LookupError("no more")

    async with echoing(AsyncioServer()) as (_, address), Channel(address) as channel:
        chat = channel.stream_stream("/test.Echo/Chat")(requests())
        with pytest.raises(LookupError, match="no more"):
            await chat.code(), await chat.read(), await chat.read()
        with pytest.raises(LookupError, match="no more"):
            await channel.stream_unary("/test.Echo/Collect")(requests())


async def test_a_generated_stub_calls_a_generated_servicer():
    server = AsyncioServer()
    add_ExampleServicer_to_server(WordLengths(), server)
    async with listening(server) as address, Channel(address) as channel:
        stub = ExampleStub(channel)
        assert (await stub.AddWord(AddWordRequest(word="word"), timeout=30)).commit_index == 4
        chat: Any = stub.AddWords(None)
        await chat.write(AddWordsRequest(words=["a", "bc"]))
        assert list((await chat.read()).commit_indexes) == [1, 2]
        chat.cancel()
        with pytest.raises(grpc.aio.AioRpcError) as failure:
            await stub.GetWords(GetWordsRequest())
        assert (failure.value.code(), failure.value.details()) == (grpc.StatusCode.NOT_FOUND, "no words")


async def test_a_unary_call_returns_the_response():
    async with running(respond(b"pong")) as peer:
        connection = GrpcConnection(peer.address)
        assert await connection.unary_unary("/Echo/Unary")(b"ping", timeout=WAIT_TIMEOUT) == b"pong"
        assert peer.received == {1: frame(b"ping")}
        connection.disconnect()
        await connection.closed
    (headers,) = peer.headers
    assert headers[b":path"] == b"/Echo/Unary"
    assert headers[b":authority"] == peer.address.encode()
    assert headers[b"grpc-timeout"] == b"30000m"


@pytest.mark.parametrize(
    ("script", "code", "details"),
    [
        (
            answer(*OK, (b"grpc-status", b"9"), (b"grpc-message", b"not now")),
            grpc.StatusCode.FAILED_PRECONDITION,
            "not now",
        ),
        (answer(*OK, data=frame(b"one"), trailers=[(b"grpc-status", b"14")]), grpc.StatusCode.UNAVAILABLE, ""),
        (answer(*OK, trailers=DONE), grpc.StatusCode.INTERNAL, "the server sent 0 responses instead of one"),
    ],
)
async def test_a_unary_call_without_a_response_says_why(script, code, details):
    async with running(script) as peer:
        connection = GrpcConnection(peer.address)
        with pytest.raises(CallError) as failure:
            await connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT)
        connection.disconnect()
    assert failure.value.status == (code, details)


@pytest.mark.virtual_time
async def test_a_late_unary_call_ends_on_both_sides():
    async with running(ignore) as peer, connected(peer.address) as connection:
        with pytest.raises(CallError) as failure:
            await connection.unary_unary("/Echo/Unary")(b"", timeout=0.05)
        assert failure.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        assert await peer.resets.get() == (1, 8)


async def test_each_unary_call_ends_at_its_own_time():
    def ping(http: Http, stream: int) -> None:
        http.ping(b"anything")

    async with running(ping) as peer:
        connection = GrpcConnection(peer.address)

        async def expire(timeout: float) -> None:
            deadline = monotonic() + timeout
            with pytest.raises(CallError, match="DEADLINE_EXCEEDED"):
                await connection.unary_unary("/Echo/Unary")(b"", timeout=timeout)
            assert monotonic() >= deadline - 0.001  # uvloop's timers may be a millisecond early.

        never = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await asyncio.gather(*map(expire, (0.2, 0.1, 0.15)))
        assert not never.done()
        connection.disconnect()
        with pytest.raises(CallError, match="UNAVAILABLE"):
            await never


async def test_a_cancelled_unary_call_ends_on_both_sides():
    begun = asyncio.Event()
    async with running(lambda *_: begun.set()) as peer, connected(peer.address) as connection:
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await begun.wait()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        assert await peer.resets.get() == (1, 8)


@pytest.mark.virtual_time
async def test_a_cancelled_unary_call_keeps_the_connection():
    async with running(ignore) as peer:
        connection, other = GrpcConnection(peer.address), GrpcConnection(peer.address)
        await established(connection)
        never = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await peer.until(lambda: bool(peer.received))
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=0.05))
        await peer.until(lambda: len(peer.received) == 2)
        call.cancel()
        with pytest.raises(CallError, match="DEADLINE_EXCEEDED"):
            await other.unary_unary("/Echo/Unary")(b"", timeout=0.1)
        assert connection.accepts_calls
        assert not never.done()
        never.cancel()
        connection.disconnect()
        other.disconnect()


async def test_a_cancelled_and_lost_unary_call_is_cancelled():
    async with running(ignore) as peer, connected(peer.address) as connection:
        call = asyncio.ensure_future(connection.unary_unary("/Echo/Unary")(b"", timeout=WAIT_TIMEOUT))
        await peer.until(lambda: bool(peer.received))
        call.cancel()
        connection.lose("gone")
        with pytest.raises(asyncio.CancelledError):
            await call


async def test_an_upload_waits_while_the_peer_takes_less():
    async with running(respond(b"thanks"), grants=False) as peer, connected(peer.address) as connection:
        call = connection.begin("/Echo/Upload", bytes, bytes)
        await call.write(b"small")
        sending = asyncio.create_task(call.write(b"large" * 20_000))
        await peer.until(lambda: len(peer.received.get(1, b"")) == 65_535)
        assert not sending.done()
        (http,) = peer.https
        http.increment_flow_control_window(100_000)
        http.increment_flow_control_window(100_000, 1)
        peer.flush()
        await sending
        await call.done_writing()
        assert await call == b"thanks"
        assert peer.received[1] == frame(b"small") + frame(b"large" * 20_000)


async def test_an_upload_answered_early_takes_no_more():
    refusal = answer(*OK, (b"grpc-status", b"9"), (b"grpc-message", b"enough"))
    async with running(refusal, at_once=True, grants=False) as peer, connected(peer.address) as connection:
        call = connection.begin("/Echo/Upload", bytes, bytes)
        for outcome in (call.write(bytes(100_000)), call.write(b"more"), call):
            with pytest.raises(CallError, match="FAILED_PRECONDITION: enough"):
                await outcome
