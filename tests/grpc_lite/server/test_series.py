"""Unary calls that share a stream are still separate calls."""

import asyncio
from contextlib import asynccontextmanager, closing
from random import Random

import grpc
import pytest

from grpc_lite.client.blocking import MAX_SERIES, BlockingConnection
from grpc_lite.client.channel import Channel
from grpc_lite.http2.frames import LARGEST_FRAME
from grpc_lite.messages import MAX_MESSAGE_BYTES, frame
from grpc_lite.metadata import SERIES
from grpc_lite.server.admission import ServiceLimits
from grpc_lite.server.engines import ENGINES, new_server
from grpc_lite.server.server import AsyncioServer
from grpc_lite.status import OVERLOADED, CallError
from tests.grpc_lite.echo_service import echoing
from tests.grpc_lite.h2_client import h2_client

ECHO, SLEEP = "/test.Echo/Echo", "/test.Echo/Sleep"
LONG = 60.0


@asynccontextmanager
async def calling(address):
    """Yields a function that makes a call on a blocking connection."""
    channel = Channel(address)
    try:
        with closing(await BlockingConnection.open(channel.connection())) as connection:
            yield lambda path, request, timeout=LONG: asyncio.to_thread(connection.call, path, request, timeout)
    finally:
        await channel.close()


@pytest.fixture(autouse=True)
def patient_client(monkeypatch):
    monkeypatch.setattr("grpc_lite.client.blocking.PROBE_INTERVAL", LONG)


def open_streams(server):
    return sum(len(each.http2.streams) for each in server.connections.all)


async def begin_series(client, path, timeout=b"60S"):
    stream = client.begin(path.encode(), {SERIES: b"1", b"grpc-timeout": timeout})
    await client.send(stream, frame(b"first"))
    await client.until(lambda: client.so_far(stream).body == frame(b"first"))
    return stream


@pytest.mark.parametrize("name", ENGINES)
async def test_messages_of_any_size_pass_with_and_without_a_series(name):
    random = Random(1)
    async with echoing(new_server(name, grace=0)) as (_, address), calling(address) as call:
        for size in [0, MAX_MESSAGE_BYTES, *(int(2 ** random.uniform(0, 19)) for _ in range(100)), MAX_MESSAGE_BYTES]:
            request = random.randbytes(size)
            assert await call(ECHO, request) == request


async def test_each_call_is_counted_and_the_connection_is_idle_in_between():
    server = AsyncioServer()
    async with echoing(server) as (_, address), calling(address) as call:
        for _ in range(5):
            assert await call(ECHO, b"x") == b"x"
        assert [*server.outcomes()] == [(ECHO, "OK", 5)]
        assert (open_streams(server), len(server.calls), len(server.connections.clients.idle)) == (1, 0, 1)
        for extra in range(2 * MAX_SERIES):
            assert await call(ECHO, b"y", LONG + extra) == b"y"
        assert open_streams(server) == MAX_SERIES


async def test_each_call_is_admitted():
    server, limits = AsyncioServer(), ServiceLimits(1, 0)
    server.limit_service("test.Echo", limits)
    async with echoing(server) as (service, address), calling(address) as call, calling(address) as other:
        await call(ECHO, b"")
        sleeping = asyncio.create_task(other(SLEEP, b"slow"))
        await service.started.wait()
        with pytest.raises(CallError) as failure:
            await call(ECHO, b"")
        service.release.set()
        assert (failure.value.code(), failure.value.reason) == (grpc.StatusCode.RESOURCE_EXHAUSTED, OVERLOADED)
        assert (await sleeping, limits.calls.in_flight) == (b"slow", 0)


@pytest.mark.virtual_time
async def test_each_call_has_the_whole_timeout():
    async with echoing(AsyncioServer()) as (service, address), h2_client(address) as client:
        service.release.set()
        stream = await begin_series(client, SLEEP, b"500m")
        await asyncio.sleep(0.7)
        service.release.clear()
        loop = asyncio.get_running_loop()
        service.ended, began = loop.create_future(), loop.time()
        await client.send(stream, frame(b"second"))
        assert ((await client.answer(stream)).status, await service.ended) == (b"4", "cancelled")
        assert loop.time() - began > 0.4


async def test_a_client_that_does_not_wait_for_its_response_ends_the_series():
    async with echoing(AsyncioServer()) as (_, address), h2_client(address) as client:
        stream = await begin_series(client, ECHO)
        await client.send(stream, frame(b"second") + frame(b"third"))
        answer = await client.answer(stream)
        assert (answer.status, answer.body) == (b"0", frame(b"first") + frame(b"second"))


async def test_an_idle_series_does_not_keep_a_connection_open():
    server = AsyncioServer()
    async with echoing(server) as (_, address), h2_client(address) as client:
        await begin_series(client, ECHO)
        (connection,) = server.connections.all
        connection.http2.refuse_requests()
        connection.flush()
        await client.until(lambda: client.last_stream is not None)
        await asyncio.wait_for(connection.closed, LONG)
        assert not open_streams(server)


async def test_a_client_keeps_nothing_for_each_large_request():
    request = bytes(LARGEST_FRAME + 1)
    async with echoing(AsyncioServer()) as (_, address), Channel(address) as channel:
        with closing(await BlockingConnection.open(channel.connection())) as connection:
            assert await asyncio.to_thread(connection.call, ECHO, request, LONG) == request
            assert not connection._http2.drained
