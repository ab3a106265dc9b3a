"""Which connections stay when there are too many."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import grpc
import pytest

from grpc_lite import messages
from grpc_lite.client.channel import Channel
from grpc_lite.server.admission import ServiceLimits
from grpc_lite.server.connections import Connections
from grpc_lite.server.interface import CallContext
from grpc_lite.server.server import AsyncioServer
from grpc_lite.status import CallError
from tests.grpc_lite.h2_client import Answer, H2Client, h2_client
from tests.support.certificates import Authority
from tests.transport.peers import listening

MOST = 16
CLIENTS, RESERVED = 12, 2
FULL = b"overloaded: the limit of 12 connections of clients with calls in flight is reached"
OK, RESOURCE_EXHAUSTED = b"0", b"8"


class Server:
    """A server for 16 connections, 12 of them of clients. The service ``Peer`` has reserved places."""

    def __init__(self, stack: AsyncExitStack, engine: AsyncioServer) -> None:
        self.address = ""
        self.engine = engine
        self.release = asyncio.Event()
        self._begun: asyncio.Queue[None] = asyncio.Queue()
        self._stack = stack

    async def echo(self, request: bytes, context: CallContext) -> bytes:
        return request

    async def hold(self, request: bytes, context: CallContext) -> bytes:
        self._begun.put_nowait(None)
        await self.release.wait()
        return request

    async def watch(self, request: bytes, context: CallContext) -> AsyncIterator[bytes]:
        yield await self.hold(request, context)

    async def connect(self) -> H2Client:
        client = await self._stack.enter_async_context(h2_client(self.address))
        await client.ping()
        return client

    async def begin(self, client: H2Client, path: bytes = b"/App/Hold") -> int:
        """Begins a call that lasts until ``release`` is set."""
        stream = client.begin(path)
        await client.send(stream, messages.frame(b"x"), end=True)
        await self._begun.get()
        return stream


async def echo(client: H2Client, service: bytes = b"App") -> Answer:
    return await client.request(b"/" + service + b"/Echo", [messages.frame(b"x")])


async def end_of(client: H2Client) -> None:
    """Waits until the server has closed the connection."""
    with pytest.raises(ConnectionError):
        await client.until(lambda: False)


@asynccontextmanager
async def serving() -> AsyncIterator[Server]:
    engine = AsyncioServer()
    engine.connections = Connections(MOST)
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        server = Server(stack, engine)
        for name, stays in (("App", False), ("Peer", True), ("Status", None)):
            engine.limit_service(name, ServiceLimits(100, 100, stays=stays))
            handlers = {
                "Echo": grpc.unary_unary_rpc_method_handler(server.echo),
                "Hold": grpc.unary_unary_rpc_method_handler(server.hold),
                "Watch": grpc.unary_stream_rpc_method_handler(server.watch),
            }
            engine.add_registered_method_handlers(name, handlers)
        server.address = await stack.enter_async_context(listening(engine))
        yield server
        server.release.set()


async def test_the_longest_idle_client_makes_room():
    async with serving() as server:
        busy, *idle = [await server.connect() for _ in range(CLIENTS)]
        await server.begin(busy)
        for client in (*idle, idle[0]):  # Now the second has been idle the longest.
            assert (await echo(client)).status == OK
        assert (await echo(await server.connect())).status == OK
        await end_of(idle[1])
        assert idle[1].last_stream == 1  # GOAWAY: a call that the client sends now is repeated elsewhere.
        for client in (idle[0], *idle[2:]):
            assert (await echo(client)).status == OK
        await busy.ping()
        assert not server.engine.refusals


@pytest.mark.parametrize("path", [b"/App/Hold", b"/Status/Watch"])
@pytest.mark.virtual_time
async def test_a_client_learns_why_it_is_refused(path, monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.IDENTIFY_TIMEOUT", 0.05)
    async with serving() as server:
        clients = [await server.connect() for _ in range(CLIENTS)]
        for client in clients:
            await server.begin(client, path)
        while server.engine.connections.clients.in_flight < CLIENTS:
            await clients[0].ping()
        refused = await server.connect()
        answer = await refused.answer(await server.begin(refused, path)) if b"Watch" in path else await echo(refused)
        assert (answer.status, answer.message) == (RESOURCE_EXHAUSTED, FULL)
        assert server.engine.refusals == 1
        assert "RESOURCE_EXHAUSTED" in {code for _, code, _ in server.engine.outcomes()}
        await end_of(refused)
        clients[0].drop()
        while (await echo(await server.connect())).status != OK:
            pass


@pytest.mark.virtual_time
async def test_a_probe_that_is_answered_late_needs_no_place(monkeypatch):
    monkeypatch.setattr("grpc_lite.server.server.IDENTIFY_TIMEOUT", 0.05)
    async with serving() as server:
        for _ in range(CLIENTS):
            await server.begin(await server.connect())
        probe, watch = await server.connect(), await server.connect()
        asked = await server.begin(probe, b"/Status/Hold")
        assert (await watch.answer(await server.begin(watch, b"/Status/Watch"))).status == RESOURCE_EXHAUSTED
        server.release.set()
        assert (await probe.answer(asked)).status == OK


async def test_a_full_server_still_serves_peers_and_probes():
    async with serving() as server:
        for _ in range(CLIENTS):
            await server.begin(await server.connect())
        peer = await server.connect()
        await server.begin(peer, b"/Status/Watch")  # As raftadmin, which looks for the leader.
        assert (await echo(peer, b"Peer")).status == OK
        host, port = server.address.split(":")
        silent = []
        for _ in range(5 * MOST):
            silent.append(socket.create_connection((host, int(port))))
            assert (await echo(await server.connect(), b"Status")).status == OK
        assert len(server.engine.connections.all) <= MOST
        for service in (b"Peer", b"App"):  # A client could not call App now.
            assert (await echo(peer, service)).status == OK
        for each in silent:
            each.close()


async def test_a_peer_makes_room_only_for_another_peer():
    async with serving() as server:
        peers = [await server.connect() for _ in range(RESERVED + 1)]
        for peer in peers:
            assert (await echo(peer)).status == OK  # It counts as a client until it calls Peer.
            assert (await echo(peer, b"Peer")).status == OK
        await end_of(peers[0])
        assert server.engine.connections.clients.in_flight == 0
        for peer in peers[1:]:
            assert (await echo(peer, b"Peer")).status == OK


async def test_a_connection_that_is_lost_gives_its_place_back():
    async with serving() as server:
        for service in (b"App", b"Peer"):
            for _ in range(2 * MOST):
                client = await server.connect()
                await server.begin(client, b"/" + service + b"/Hold")
                client.drop()
                await asyncio.wait([each.closed for each in server.engine.connections.all])
        places = server.engine.connections.clients, server.engine.connections.reserved
        assert [(each.in_flight, len(each.idle)) for each in places] == [(0, 0)] * 2
        assert not server.engine.refusals


async def test_a_forbidden_client_gets_no_reserved_place(tmp_path):
    authority = Authority(tmp_path)
    engine = AsyncioServer(tls=authority.tls("localhost"), plaintext=False)
    engine.limit_service("Peer", ServiceLimits(1, 1, frozenset({"node"}), stays=True))

    async def echo(request: bytes, context: CallContext) -> bytes:
        return request

    engine.add_registered_method_handlers("Peer", {"Echo": grpc.unary_unary_rpc_method_handler(echo)})
    async with listening(engine) as address:
        async with Channel(address, authority.tls("client")) as channel:
            with pytest.raises(CallError, match="client may not call /Peer/Echo"):
                await channel.unary_unary("/Peer/Echo")(b"x", timeout=5)
            assert engine.connections.reserved.in_flight == 0
        async with Channel(address, authority.tls("node")) as channel:
            await channel.unary_unary("/Peer/Echo")(b"x", timeout=5)
            assert engine.connections.reserved.in_flight == 1
