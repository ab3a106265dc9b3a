"""Many streams, streams on nodes that are no members, and what the log says of limits."""

import asyncio
import time
from contextlib import AsyncExitStack, suppress

import grpc
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.http2.connection import MAX_STREAMS
from grpc_lite.server.engines import ENGINES
from tests.parity.servers import NAME, Stub, call, new_node, register, start, two_nodes
from tests.support.lmdb_fsm import LmdbFSM
from tests.support.timing import WAIT_TIMEOUT, until

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


class Servicer:
    def __init__(self, raft):
        self.raft = raft

    async def Call(self, request, context):
        if request.value == "write":
            await self.raft.apply(b"k=v")
        return request

    async def List(self, request, context):
        await context.write(request)
        with suppress(asyncio.CancelledError):
            await asyncio.Future()


def serving(**limits):
    return lambda node: node.add_service(NAME, Servicer(node.raft), register, forward=Stub, **limits)


async def test_forwarded_streams_leave_room_for_calls(tmp_path):
    async with two_nodes(tmp_path, serving(streams=5000)) as nodes, AsyncExitStack() as channels:
        watches = []
        while len(watches) < MAX_STREAMS:
            channel = await channels.enter_async_context(Channel(nodes.follower))
            watches += [start(channel, "List", "") for _ in range(128)]
            await asyncio.gather(*(each.read() for each in watches[-128:]))
        assert (await start(channel, "Call", "write", timeout=WAIT_TIMEOUT)).value == "write"


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_removal_ends_streams(tmp_path, engine):
    async with two_nodes(tmp_path, serving(), grpc_engine=engine) as nodes, Channel(nodes.leader) as channel:
        raft = nodes.nodes[0].raft
        watch = start(channel, "List", "", timeout=WAIT_TIMEOUT)
        await watch.read()
        await raft.add_voter("b", nodes.follower)
        await raft.remove_server("a")
        assert await watch.code() is UNAVAILABLE
        later = await call(nodes.leader, "List", timeout=WAIT_TIMEOUT)
        assert (later["raised"], later["responses"]) == (UNAVAILABLE, [])


async def test_a_removed_follower_forwards_no_stream(tmp_path):
    async with two_nodes(tmp_path, serving()) as nodes, Channel(nodes.follower) as channel:
        await nodes.nodes[0].raft.remove_server("b")
        await nodes.nodes[1].raft.removed.wait()
        with pytest.raises(grpc.RpcError, match="not the leader"):
            await start(channel, "List", "", timeout=WAIT_TIMEOUT).read()


async def test_an_empty_node_starts_no_stream(tmp_path):
    async with new_node(tmp_path) as node, asyncio.TaskGroup() as tasks:
        serving()(node)
        tasks.create_task(node.run())
        await node.is_serving.wait()
        assert (await call(node.raft.me.address, "List", timeout=WAIT_TIMEOUT))["raised"] is UNAVAILABLE
        assert (await call(node.raft.me.address))["raised"] is None
        node.stop()


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_rejection_names_its_setting(tmp_path, caplog, engine):
    async with two_nodes(tmp_path, serving(calls=0, streams=0), grpc_engine=engine) as nodes:
        async with Channel(nodes.leader) as channel:
            codes = await asyncio.gather(*(start(channel, method, "").code() for method in ["Call", "List"] * 50))
        assert {*codes} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
        for setting in ("calls=0", "streams=0"):
            assert 1 <= caplog.text.count(f"{setting} of add_service: service={NAME}") < 10


async def test_a_database_names_its_slow_batch_and_gets_no_calls_once_closed(tmp_path, caplog):
    class Slow(LmdbFSM):
        def apply_batch(self, entries, mark):
            time.sleep(0.6 * len(entries))
            return super().apply_batch(entries, mark)

    async with two_nodes(tmp_path, serving(), new_fsm=Slow, slow_call_time=0.5) as nodes:
        raft = nodes.nodes[0].raft
        index = (await raft.apply(b"k=v")).index
        await until(lambda: f"slow batch of the state machine: first={index} last={index}" in caplog.text)
        await raft.shutdown()
        for method in ("Call", "List"):
            assert (await call(nodes.leader, method, timeout=WAIT_TIMEOUT))["raised"] is UNAVAILABLE


async def test_no_interceptor_runs_on_a_closed_database(tmp_path):
    class Failing(grpc.aio.ServerInterceptor):
        async def intercept_service(self, continuation, details):
            raise OSError("the database is closed")

    async with two_nodes(tmp_path, serving(interceptors=[Failing()]), new_fsm=LmdbFSM) as nodes:
        await nodes.nodes[0].raft.shutdown()
        assert (await call(nodes.leader, timeout=WAIT_TIMEOUT))["raised"] is UNAVAILABLE
