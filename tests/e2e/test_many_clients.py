"""More clients than a node has room for."""

import asyncio
import json
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.status import CallError
from pyraft_lite.pb.raft_status_pb2 import WatchMembersRequest
from pyraft_lite.pb.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.testing.processes import LocalNode
from raftexample.pb.example_pb2 import AddWordRequest
from raftexample.pb.example_pb2_grpc import ExampleStub
from tests.e2e.harness import STEADY, Cluster, term
from tests.support import engines

ROOM = 48
"""Clients of a node that may open 128 files."""

PROGRAM = """
import resource, runpy
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
runpy.run_module("raftexample.raft_example", run_name="__main__", alter_sys=True)
"""
"""Runs a node that may open 128 files."""


class SmallCluster(Cluster):
    def command(self, node: LocalNode) -> list[str]:
        python, _, _, *flags = super().command(node)
        return [python, "-c", PROGRAM, *flags]


@pytest.mark.skipif(engines.chosen == "grpcio", reason="It does not know which connections are clients'.")
async def test_idle_clients_lock_out_neither_nodes_nor_the_operator(tmp_path: Path) -> None:
    with SmallCluster(tmp_path, flags=STEADY) as cluster:
        await asyncio.to_thread(cluster.form)
        leader = await asyncio.to_thread(cluster.leader)
        follower = next(name for name in cluster.nodes if name != leader)
        address, elected = cluster.nodes[leader].address, await asyncio.to_thread(term, cluster, leader)
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(Channel(address)) for _ in range(ROOM)]
            for client in clients:  # The call gives the client a place, and the watch keeps it.
                watch = RaftStatusStub(client).WatchMembers(WatchMembersRequest())
                stack.callback(watch.cancel)  # A dropped watch would be cancelled now.
                await anext(aiter(watch))
                await ExampleStub(client).AddWord(AddWordRequest(word="word"), timeout=10)
            for _ in range(ROOM):
                refused = await stack.enter_async_context(Channel(address))
                with pytest.raises(CallError, match=f"the limit of {ROOM} connections of clients") as refusal:
                    await ExampleStub(refused).AddWord(AddWordRequest(word="word"), timeout=10)
                assert refusal.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            await asyncio.to_thread(cluster.stop, follower)
            await asyncio.to_thread(cluster.launch, follower)
            await asyncio.to_thread(cluster.wait_until_equal)
            for target in ([address], ["--leader", cluster.target]):
                assert "LEADER" in await asyncio.to_thread(cluster.check_raftadmin, *target, "state")
            assert await asyncio.to_thread(term, cluster, leader) == elected
            status = json.loads(
                (await asyncio.to_thread(cluster.raftadmin, address, "status", "--output", "json")).stdout
            )
            assert status["health"] == "HEALTHY"
            refused = {member["id"]: member["node"]["numbers"]["refused_clients"] for member in status["members"]}
            assert refused == {name: ROOM if name == leader else 0 for name in cluster.nodes}
