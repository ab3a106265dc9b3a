"""The server ``asyncio`` limits what clients hold, and ends silent and faulty connections."""

import asyncio
from collections import Counter

import pytest

from grpc_lite import messages
from grpc_lite.http2 import frames
from grpc_lite.http2.frames import PREFACE
from grpc_lite.server.server import AcceptedConnection, AsyncioServer
from tests.grpc_lite.echo_service import echoing
from tests.grpc_lite.h2_client import h2_client
from tests.grpc_lite.http2.peers import (
    DATA,
    END_STREAM,
    frame,
    goodbye,
    settings,
)
from tests.grpc_lite.server.held_calls import HOLD, MESSAGE, STUBBORN, raw_client, request, serving

ECHO = b"/test.Echo/Echo"
OK = b"0"


async def test_calls_of_reset_streams_count_until_they_end(monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.MAX_STREAMS", 3)
    async with serving(AsyncioServer()) as (service, address), h2_client(address) as client:
        for _ in range(3):
            stream = client.begin(STUBBORN)
            await client.send(stream, messages.frame(b"x"), end=True)
            await service.begun.get()
            client.reset(stream)
            assert await service.ended.get() == "not yet"
        for _ in range(2):
            assert (await client.request(HOLD, [messages.frame(b"x")])).reset == frames.REFUSED_STREAM
        assert service.begun.empty()
        async with h2_client(address) as other:  # Each connection counts its own.
            service.release.set()
            assert (await other.request(HOLD, [messages.frame(b"x")])).status == OK
        assert Counter([await service.ended.get() for _ in range(7)]) == {"released": 4, "let go": 3}
        assert (await client.request(HOLD, [messages.frame(b"x")])).status == OK


async def test_too_much_unread_data_closes_the_worst_connection(monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.MAX_UNREAD", 5 * MESSAGE)
    begun = messages.frame(bytes(4 * MESSAGE - 5))
    async with echoing(AsyncioServer()) as (_, address), h2_client(address) as most, h2_client(address) as less:
        for client, size in ((most, 3 * MESSAGE), (less, 2 * MESSAGE)):
            stream = client.begin(ECHO)
            await client.send(stream, begun[:size])
            await client.ping()
        await less.send(stream, begun[size:], end=True)
        assert (await less.answer(stream)).status == OK
        with pytest.raises(ConnectionError):
            await most.ping()


async def test_too_many_calls_close_the_worst_connection(monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.MAX_CALLS", 0)  # Besides two for each client.
    async with echoing(AsyncioServer()) as (_, address), h2_client(address) as most, h2_client(address) as less:
        for client, calls in ((most, 3), (less, 2)):
            streams = [client.begin(ECHO) for _ in range(calls)]
            await client.ping()
        await less.send(streams[0], messages.frame(b"x"), end=True)
        assert (await less.answer(streams[0])).status == OK
        with pytest.raises(ConnectionError):
            await most.ping()


async def test_a_connection_is_read_once_per_turn(monkeypatch):
    sizes: list[int] = []
    update = AcceptedConnection.buffer_updated

    def note(connection: AcceptedConnection, size: int) -> None:
        sizes.append(size)
        update(connection, size)

    monkeypatch.setattr(AcceptedConnection, "buffer_updated", note)
    async with echoing(AsyncioServer()) as (_, address):
        host, port = address.split(":")
        _, writer = await asyncio.open_connection(host, int(port))
        writer.write(PREFACE + settings() + frame(0xFA, 0, 0, bytes(frames.MAX_FRAME)) * 60)
        while len(sizes) < 10:
            before = len(sizes)
            await asyncio.sleep(0)
            assert len(sizes) <= before + 1
        writer.close()


async def test_a_client_that_does_not_disconnect_is_no_running_call(monkeypatch, caplog):
    monkeypatch.setattr("grpc_lite.server.server.CANCELLATION_TIMEOUT", 0.05)
    server = AsyncioServer()
    async with echoing(server) as (_, address), raw_client(address) as client:
        client.send(PREFACE + settings())
        await client.settle()
        await server.stop()
    assert "cancelled calls" not in caplog.text


@pytest.mark.parametrize("said", [b"", PREFACE[:9], PREFACE, PREFACE + settings()[:8]], ids=len)
@pytest.mark.virtual_time
async def test_a_silent_client_is_disconnected(said, monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.PREFACE_TIMEOUT", 0.05)
    monkeypatch.setattr("grpc_lite.server.server._CHECK_INTERVAL", 0.01)
    async with echoing(AsyncioServer()) as (_, address), h2_client(address) as client:
        assert (await client.request(ECHO, [messages.frame(b"x")])).status == OK
        async with raw_client(address) as silent:  # It came later, so its time is up later, too.
            silent.send(said)
            await silent.rest()
        assert (await client.request(ECHO, [messages.frame(b"x")])).status == OK


async def test_a_client_without_http2_learns_why_it_fails():
    async with echoing(AsyncioServer()) as (_, address), raw_client(address) as raw:
        raw.send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", bytes(1 << 20))
        last, code, reason = goodbye(await raw.rest())
        assert (last, code) == (0, frames.PROTOCOL_ERROR)
        assert b"does not speak HTTP/2" in reason


async def test_a_client_that_violates_http2_loses_its_calls():
    async with serving(AsyncioServer()) as (service, address), raw_client(address) as raw:
        raw.send(PREFACE, settings(), request(5, HOLD), frame(DATA, END_STREAM, 5, messages.frame(b"x")))
        await service.begun.get()
        raw.send(request(6, HOLD), request(7, HOLD))
        assert goodbye(await raw.rest())[:2] == (5, frames.PROTOCOL_ERROR)
        assert await service.ended.get() == "cancelled"
        assert service.begun.empty()
