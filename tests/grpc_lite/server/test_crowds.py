"""The server saves writes: it holds the answer to a bandwidth PING, and gathers the responses of instant calls."""

import asyncio
from contextlib import AsyncExitStack
from math import inf
from types import SimpleNamespace

import grpc
import pytest

from grpc_lite import messages
from grpc_lite.http2.frames import PREFACE
from grpc_lite.http2.server_rules import BANDWIDTH_PING, ServerConnection
from grpc_lite.server.admission import ServiceLimits
from grpc_lite.server.server import CROWD, AsyncioServer
from tests.grpc_lite.http2.peers import (
    ACK,
    DATA,
    END_STREAM,
    PING,
    WINDOW_UPDATE,
    frame,
    number,
    refused,
    settings,
    take_all,
)
from tests.grpc_lite.server.held_calls import Raw, request
from tests.support.certificates import Authority
from tests.support.timing import until

MEASURE, MEASURED = frame(PING, 0, 0, BANDWIDTH_PING), frame(PING, ACK, 0, BANDWIDTH_PING)
KEEPALIVE, ALIVE = frame(PING, 0, 0, bytes(8)), frame(PING, ACK, 0, bytes(8))


def call(stream, path, text=b"response"):
    return request(stream, path) + frame(DATA, END_STREAM, stream, messages.frame(text))


def test_only_one_bandwidth_ping_waits_and_a_flood_ends_the_connection():
    connection = ServerConnection()
    connection.receive(PREFACE + settings())
    take_all(connection)
    for sent, answer in (MEASURE, b""), (KEEPALIVE, MEASURED + ALIVE), (3 * MEASURE, 3 * MEASURED), (MEASURE, b""):
        connection.receive(sent)
        assert take_all(connection) == answer
    connection.go_away()
    assert take_all(connection).endswith(MEASURED)
    assert refused(connection, 20_000 * MEASURE)[2] == "too many control frames"


@pytest.fixture(params=["plaintext", "tls"])
async def crowd(request, tmp_path):
    """Has a server, its clients, and the flushes that it has gathered. Each client has used stream 1."""
    tls = Authority(tmp_path).tls("localhost") if request.param == "tls" else None
    server, gathered, stops = AsyncioServer(grace=30, tls=tls), [], []

    async def instant(text, context):
        if text == b"stop":
            stops.append(asyncio.create_task(server.stop()))
        return bytes(8 << 20) + b"the end" if text == b"large" else text

    async def waiting(text, context):
        return await asyncio.sleep(0, text)

    async def stream(text, context):
        yield text

    handlers = {
        "Instant": grpc.unary_unary_rpc_method_handler(instant),
        "Waiting": grpc.unary_unary_rpc_method_handler(waiting),
        "Stream": grpc.unary_stream_rpc_method_handler(stream),
    }
    for name in "App", "Peer":
        server.add_registered_method_handlers(name, handlers)
    server.limit_service("Peer", ServiceLimits(9, 9, stays=True))
    gather = server.gather
    server.gather = lambda flush: (gathered.append(flush), gather(flush))
    port, clients = await server.start("127.0.0.1:0"), []
    async with AsyncExitStack() as stack:
        stack.push_async_callback(server.stop)
        for count in range(CROWD + 1):
            assert count >= CROWD or not gathered
            options = {"ssl": tls.client, "server_hostname": "localhost"} if tls else {}
            reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 24, **options)
            stack.callback(writer.transport.abort)
            clients.append(client := Raw(reader, writer))
            client.send(PREFACE, settings(), call(1, b"/App/Instant"))
            await client.until(b"response")
        gathered.clear()
        yield SimpleNamespace(server=server, clients=clients, gathered=gathered, last_transport=writer.transport)
    await asyncio.gather(*stops)


async def test_only_the_instant_unary_calls_of_clients_are_gathered(crowd):
    for client, path in zip(crowd.clients, [b"/App/Waiting", b"/App/Stream", b"/Peer/Instant"], strict=False):
        client.send(call(3, path))
        await client.until(b"response")
    assert not crowd.gathered
    for client in crowd.clients[3:]:
        client.send(call(3, b"/App/Instant"))
    for client in crowd.clients[3:]:
        await client.until(b"response")
    assert len(crowd.gathered) == len(crowd.clients[3:])


async def test_the_instant_calls_of_one_read_leave_together(crowd):
    crowd.clients[0].send(call(3, b"/App/Instant"), call(5, b"/App/Instant"), call(7, b"/App/Instant", b"last"))
    await crowd.clients[0].until(b"last")
    assert len(crowd.gathered) == 1


async def test_a_message_does_not_wait_with_a_gathered_response(crowd):
    crowd.server.gather = crowd.gathered.append  # As if a method blocked the rest of the turn.
    for connection in crowd.server.connections.all:
        connection._flushed_at = inf  # As right after a write, so that the message is not written at once.
    crowd.clients[0].send(call(3, b"/App/Instant"), call(5, b"/App/Stream", b"last"), call(7, b"/App/Instant"))
    await crowd.clients[0].until(b"last")


async def test_a_keepalive_does_not_wait_for_the_end_of_the_turn(crowd):
    crowd.server.gather = crowd.gathered.append  # As if a method blocked the rest of the turn.
    crowd.clients[0].send(KEEPALIVE, call(3, b"/App/Instant"))
    await crowd.clients[0].until(ALIVE)


async def test_the_periodic_check_answers_a_bandwidth_ping(crowd):
    crowd.clients[0].send(MEASURE)
    await crowd.clients[0].until(MEASURED)


async def test_a_gathered_response_survives_backpressure(crowd):
    client = crowd.clients[-1]
    client.send(settings((4, 1 << 30)), frame(WINDOW_UPDATE, 0, 0, number(1 << 30)))
    await client.settle()
    crowd.last_transport.pause_reading()
    client.send(call(3, b"/App/Instant", b"large"))
    await until(lambda: any(each._paused for each in crowd.server.connections.all))
    client.send(MEASURE)
    crowd.last_transport.resume_reading()
    await client.until(b"the end")
    assert len(crowd.gathered) == 1


async def test_a_stop_sends_the_gathered_response_and_the_held_answer(crowd):
    crowd.clients[0].send(MEASURE, call(3, b"/App/Instant", b"stop"))
    await crowd.clients[0].until(b"stop")
    await crowd.clients[0].until(MEASURED)
    assert len(crowd.gathered) == 1
