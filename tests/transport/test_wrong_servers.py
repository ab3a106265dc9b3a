"""A peer's connections recover from stale DNS and from a denied certificate."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.server.admission import ServiceLimits
from grpc_lite.server.server import AsyncioServer
from pyraft_lite.core.configuration import Server
from pyraft_lite.core.messages import AppendEntriesRequest, Peer, RequestVoteRequest
from pyraft_lite.pb.private.raft_transport_pb2_grpc import add_RaftTransportServicer_to_server
from pyraft_lite.runtime.interfaces.transport import TransportError
from pyraft_lite.testing.processes import free_ports
from pyraft_lite.transport.grpc_transport import GrpcTransport
from pyraft_lite.transport.pipeline import is_wrong_node
from tests.support.certificates import Authority
from tests.support.names import Name
from tests.support.platforms import needs_loopback_range
from tests.support.timing import WAIT_TIMEOUT
from tests.transport.peers import ALICE, BOB, PATIENT, Handler, calling, listening, serving

ME = ALICE._replace(cluster_id="ours")
each_way = pytest.mark.parametrize("way", ["vote", "heartbeat", "stream"])


async def ask(transport, to, way):
    """Returns the response or the error."""
    if way == "stream":
        outcome = asyncio.get_running_loop().create_future()
        transport.send_on_stream(to, AppendEntriesRequest(1, ME), outcome.set_result)
        if isinstance(await outcome, TransportError):
            transport.close_stream(to)
    else:
        outcome = transport.send(to, RequestVoteRequest(1, ME, 0, 0) if way == "vote" else AppendEntriesRequest(1, ME))
    return (await asyncio.gather(outcome, return_exceptions=True))[0]


def set_doubt_interval(monkeypatch, seconds):
    for module in "grpc_lite.client.connection", "pyraft_lite.transport.pipeline":
        monkeypatch.setattr(f"{module}.DOUBT_INTERVAL", seconds)


@pytest.mark.parametrize(("responder", "asked"), [(Peer(), "bob"), (BOB, "")], ids=["Go", "by address"])
def test_a_missing_id_is_no_sign_of_a_wrong_node(responder, asked):
    assert not is_wrong_node(responder, Server(asked, BOB.address), ME)


@needs_loopback_range
@each_way
@pytest.mark.parametrize("stranger", [Peer("carol"), BOB._replace(cluster_id="theirs")])
async def test_a_connection_moves_only_if_the_answer_and_the_lookup_disagree(monkeypatch, way, stranger):
    set_doubt_interval(monkeypatch, 0)
    (port,), name = free_ports(1), Name(monkeypatch, "127.0.0.2")
    right, wrong, bob = Handler(), Handler(me=stranger), Server("bob", f"{Name.host}:{port}")
    async with serving(right, f"127.0.0.1:{port}"), serving(wrong, f"127.0.0.2:{port}"), calling() as transport:
        async with asyncio.timeout(WAIT_TIMEOUT):
            while name.lookups < 4:
                assert (await ask(transport, bob, way)).sender == stranger
            assert transport.channel(bob.address)._connections.losses == 0
            name.ip = "127.0.0.1"
            while not right.requests:
                await ask(transport, bob, way)
        name.ip, name.lookups = "127.0.0.2", 0
        assert [(await ask(transport, bob, way)).sender for _ in range(20)] == [BOB] * 20
        assert name.lookups == 0


@needs_loopback_range
@pytest.mark.parametrize("new_server", ["none", "untrusted", "trusted"])
async def test_a_connection_moves_only_if_the_new_address_accepts_one(tmp_path, monkeypatch, caplog, new_server):
    set_doubt_interval(monkeypatch, 0)
    (port,), name, authority = free_ports(1), Name(monkeypatch, "127.0.0.1"), Authority(tmp_path)
    issuers = {"127.0.0.1": authority}
    if new_server != "none":
        issuers["127.0.0.2"] = authority if new_server == "trusted" else Authority(tmp_path)
    async with AsyncExitStack() as stack, asyncio.timeout(WAIT_TIMEOUT):
        for ip, issuer in issuers.items():
            server = AsyncioServer(tls=issuer.tls(Name.host, file=ip), plaintext=False)
            await stack.enter_async_context(listening(server, f"{ip}:{port}"))
        channel = await stack.enter_async_context(Channel(f"{Name.host}:{port}", authority.tls("client")))
        await channel.channel_ready()
        connection, name.ip = channel.connection(), "127.0.0.2"
        channel.doubt()
        await asyncio.wait([connection._lookup])
        assert connection.accepts_calls == (new_server != "trusted")
    assert new_server == "untrusted" or "no TLS connection" not in caplog.text


@each_way
async def test_a_denied_peer_reconnects_rarely_and_then_presents_its_corrected_certificate(tmp_path, monkeypatch, way):
    set_doubt_interval(monkeypatch, WAIT_TIMEOUT)
    authority, receiver, handler, handshakes = Authority(tmp_path), GrpcTransport(), Handler(), []
    server = AsyncioServer(tls=authority.tls("localhost"), plaintext=False)
    server.limit_service("RaftTransport", ServiceLimits(9, 9, frozenset({"alice"})))
    connected = server.connected
    server.connected = lambda connection: (handshakes.append(connection), connected(connection))
    receiver.bind(handler)
    add_RaftTransportServicer_to_server(receiver.service, server)
    transport = GrpcTransport(PATIENT, authority.tls("typo", file="alice"))
    async with listening(server) as address, asyncio.timeout(WAIT_TIMEOUT):
        for _ in range(20):
            assert "PERMISSION_DENIED" in str(await ask(transport, Server("bob", address), way))
        assert len(handshakes) == 1
        authority.issue("alice")
        set_doubt_interval(monkeypatch, 0)
        while not handler.requests:
            await ask(transport, Server("bob", address), way)
        await transport.close()
