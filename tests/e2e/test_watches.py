"""Watches through the followers return after a change of leader, without causing an election."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from examples.sqlite_kv import kv_pb2 as pb
from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES
from pyraft_lite import CallError, LeaderChannel
from pyraft_lite.pb.private.raft_admin_pb2 import StatsRequest, StatsResponse
from pyraft_lite.sqlite.cluster import deploy_snapshot
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.e2e.sqlite_kv import FLAGS, SERVER, call
from tests.support.sizes import size
from tests.support.timing import until

WATCHES, KEYS = size(100, 1000), 10


def term(cluster, name):
    return cluster.ask(name, "/RaftAdmin/Stats", StatsRequest(), StatsResponse, WAIT_TIMEOUT).stats["term"]


@pytest.mark.parametrize("engine", ENGINES)
async def test_watches_see_their_last_values_after_a_transfer_and_a_crash(tmp_path, engine):
    seen = [None] * WATCHES

    async def watch(number):
        request = pb.GetRequest(key=str(number % KEYS)).SerializeToString()
        while True:
            method = channels[followers[number % len(followers)]].unary_stream("/kv.v1.KeyValue/Watch")
            with suppress(CallError):
                async for item in method(request, metadata={"authorization": "Bearer secret"}):
                    seen[number] = pb.Item.FromString(item).value
            await asyncio.sleep(0.5)

    async def write_and_see(value):
        leader = await asyncio.to_thread(cluster.leader)
        followers[:] = [name for name, node in cluster.nodes.items() if node.is_running and name != leader]
        before = term(cluster, leader)
        for key in range(KEYS):
            await call(writer, "Put", pb.PutRequest(key=str(key), value=value))
        await until(lambda: {*seen} == {value})
        assert term(cluster, leader) == before
        return leader

    async with AsyncExitStack() as stack:
        flags = [*FLAGS, "--grpc_engine", engine, "--heartbeat_timeout=2s", "--election_timeout=2s"]
        cluster = stack.enter_context(LocalCluster(SERVER, tmp_path, flags=flags))
        channels = {name: await stack.enter_async_context(Channel(x.address)) for name, x in cluster.nodes.items()}
        writer = await stack.enter_async_context(LeaderChannel(cluster.addresses))
        # The leader may transfer leadership for its first snapshot, which must not count as an election.
        await until(lambda: all(any((tmp_path / name).rglob(deploy_snapshot.FILE_NAME)) for name in cluster.nodes))
        followers = sorted(cluster.nodes.keys() - {cluster.leader()})
        for number in range(WATCHES):
            stack.callback(asyncio.create_task(watch(number)).cancel)
        await asyncio.to_thread(cluster.operate, await write_and_see(b"first"), "LeadershipTransfer")
        cluster.kill(await write_and_see(b"second"))
        await write_and_see(b"third")
