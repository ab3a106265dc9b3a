"""The leader's name resolves to a node of a different cluster, and is then corrected."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES, new_server
from grpc_lite.server.server import AsyncioServer
from pyraft_lite import CallError, Config, LeaderChannel, Node, NodeOptions, Security, Settings, State
from pyraft_lite.clients.targets import FORWARD_TO
from pyraft_lite.node.calls.relay import Stubs
from pyraft_lite.pb.private.raft_status_pb2 import ClusterRequest, NodeRequest
from pyraft_lite.pb.private.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.testing.processes import begin_cluster, free_ports
from raftexample.application import WordTracker
from tests.parity.servers import NAME, Stub, call, register
from tests.support.certificates import Authority
from tests.support.names import Name
from tests.support.platforms import needs_loopback_range
from tests.support.timing import WAIT_TIMEOUT, until
from tests.transport.peers import listening


class Servicer:
    def __init__(self, raft):
        self.raft, self.calls = raft, 0

    async def Call(self, request, context):
        self.calls += 1
        await self.raft.apply(b"word")
        return StringValue(value=self.raft.me.cluster_id)

    async def List(self, request, context):
        yield await self.Call(request, context)


async def start(stack, directory, address, listen, forward=Stub, **options):
    settings = Settings(heartbeat_timeout=60, election_timeout=60) if directory.name == "b" else Settings()
    config = Config(local_id=directory.name, local_address=address, settings=settings)
    if directory.name == "a":
        begin_cluster(directory, "a", address)
    node_options = NodeOptions(raft=config, directory=directory, listen=listen, owns_process=False, **options)
    node = await stack.enter_async_context(Node(node_options, WordTracker()))
    node.add_service(NAME, servicer := Servicer(node.raft), register, forward=forward)
    stack.push_async_callback(asyncio.gather, asyncio.create_task(node.run()))
    stack.callback(node.stop)
    await node.is_serving.wait()
    await until(lambda: directory.name == "b" or (node.raft.state is State.LEADER and node.raft.me.cluster_id))
    return servicer


@needs_loopback_range
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("forward", [Stub, None])
async def test_a_stranger_runs_no_forwarded_call_and_is_left(tmp_path, monkeypatch, engine, forward):
    (port, second), name = free_ports(2), Name(monkeypatch, "127.0.0.2")
    named, follower, reused = f"{Name.host}:{port}", f"127.0.0.1:{second}", f"127.0.0.2:{port}"
    async with AsyncExitStack() as stack, asyncio.timeout(WAIT_TIMEOUT):
        stranger = await start(stack, tmp_path / "theirs/a", reused, reused, forward, grpc_engine=engine)
        leader = (await start(stack, tmp_path / "ours/a", named, f"127.0.0.1:{port}")).raft
        member = (await start(stack, tmp_path / "ours/b", follower, follower)).raft
        await leader.add_nonvoter("b", follower)
        await until(lambda: member.applied_index == leader.last_index)
        status = RaftStatusStub(await stack.enter_async_context(Channel(follower)))
        client = await stack.enter_async_context(LeaderChannel(follower))

        for method in "Call", "List":
            code, details = (await call(follower, method))["status"]
            assert code is grpc.StatusCode.UNAVAILABLE
            assert "forwarded to a of a different cluster" in details
        with pytest.raises(CallError, match="of a different cluster"):
            await status.Node(NodeRequest(), metadata=[(FORWARD_TO, b"a")])
        assert [each.id for each in (await status.Cluster(ClusterRequest())).members] == ["a", "b"]
        with pytest.raises(CallError):
            await Stub(client).Call(StringValue(), timeout=1.5)

        name.ip = "127.0.0.1"
        while (await call(follower))["responses"] != [leader.me.cluster_id]:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        assert (await Stub(client).Call(StringValue(), timeout=WAIT_TIMEOUT)).value == leader.me.cluster_id
        assert stranger.calls == 0


@needs_loopback_range
@pytest.mark.parametrize("stale_ip", ["127.0.0.2", "127.0.0.3"], ids=["a follower", "an unrelated server"])
async def test_a_channel_finds_a_leader_whose_name_was_stale(tmp_path, monkeypatch, stale_ip):
    (port,), name = free_ports(1), Name(monkeypatch, stale_ip)
    named, follower = f"{Name.host}:{port}", f"127.0.0.2:{port}"
    async with AsyncExitStack() as stack, asyncio.timeout(WAIT_TIMEOUT):
        await stack.enter_async_context(listening(new_server(), f"127.0.0.3:{port}"))
        leader = (await start(stack, tmp_path / "a", named, f"127.0.0.1:{port}")).raft
        await start(stack, tmp_path / "b", follower, follower, forward=None)
        await leader.add_nonvoter("b", follower)
        client = Stub(await stack.enter_async_context(LeaderChannel([follower, named])))
        with pytest.raises(CallError):
            await client.Call(StringValue(), timeout=2)
        name.ip = "127.0.0.1"
        while await client.Call(StringValue(), timeout=WAIT_TIMEOUT).code() is not grpc.StatusCode.OK:  # noqa: ASYNC110
            await asyncio.sleep(0.1)


async def test_forwarding_presents_a_corrected_certificate_at_once_but_not_a_wrong_one(tmp_path, monkeypatch):
    class Names:
        async def Call(self, request, context):
            return StringValue(value=b"".join(context.peer_identities()))

    authority = Authority(tmp_path)
    security = Security(tls=authority.tls("typo", file="node"), mode="require", peer_names={"node"})
    server, stubs = AsyncioServer(tls=authority.tls("localhost")), Stubs(Stub, security)
    register(Names(), server)
    async with listening(server) as address:
        assert (await stubs.method(address, "Call")(StringValue())).value == "typo"
        authority.issue("node")
        assert (await stubs.method(address, "Call")(StringValue())).value == "node"
        for wrong in ("typo", "slip"):
            authority.issue(wrong, file="node")
            assert (await stubs.method(address, "Call")(StringValue())).value == "node"
        with monkeypatch.context() as patch:  # The working connection is full, so the channel adds a second one.
            patch.setattr("pyraft_lite.node.calls.relay.MAX_STREAMS", 0)
            assert (await stubs.method(address, "Call")(StringValue())).value == "slip"
        authority.issue("node")
        assert (await stubs.method(address, "Call")(StringValue())).value == "node"
        await stubs.close()
