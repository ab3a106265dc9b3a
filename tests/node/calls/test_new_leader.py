"""A new leader shows no method or interceptor a state that lacks acknowledged writes."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpc import StatusCode

from grpc_lite.status import NOTHING_WRITTEN
from pyraft_lite import State
from pyraft_lite.core.events import Tick
from tests.node.calls.intercepting import Wrap
from tests.parity.servers import NAME, Stub, call, new_node, register
from tests.runtime.raft_cluster import Journal
from tests.support.timing import until

COMMANDS = 3


class SlowReplay(Journal):
    """Stays at its second command until ``may_continue`` is set."""

    def __init__(self):
        super().__init__()
        self.count, self.may_continue = 0, threading.Event()

    def apply(self, entry):
        if self.count:
            self.may_continue.wait()
        self.count += 1


class Counting:
    def __init__(self, fsm):
        self.fsm, self.seen = fsm, []

    def intercept(self, method):
        self.seen.append(self.fsm.count)
        return method

    async def Call(self, request, context):
        self.seen.append(self.fsm.count)
        return StringValue()

    async def List(self, request, context):
        yield await self.Call(request, context)


@asynccontextmanager
async def running(directory, servicer, **keywords):
    async with new_node(directory, lambda: servicer.fsm, bootstrap=True) as node:
        node.add_service(NAME, servicer, register, **keywords)
        task = asyncio.create_task(node.run())
        try:
            await until(lambda: node.raft.state is State.LEADER)
            yield node.raft
        finally:
            servicer.fsm.may_continue.set()
            node.stop()
            await task


@pytest.fixture
async def directory(tmp_path):
    """The data of a node that has acknowledged some commands."""
    servicer = Counting(SlowReplay())
    servicer.fsm.may_continue.set()
    async with running(tmp_path / "a", servicer) as raft:
        await raft.apply_all([b"command"] * COMMANDS)
    return tmp_path / "a"


@pytest.mark.parametrize("method", ["Call", "List"])
@pytest.mark.parametrize("layer", ["plain", "forwarding", "interceptor"])
async def test_calls_wait_for_the_replay(directory, method, layer):
    servicer = Counting(SlowReplay())
    keywords = {
        "plain": {},
        "forwarding": {"forward": Stub},
        "interceptor": {"interceptors": [Wrap(servicer.intercept)]},
    }
    async with running(directory, servicer, **keywords[layer]) as raft:
        answer = asyncio.create_task(call(raft.me.address, method))
        await until(lambda: answer.done() or raft._reads.count)
        servicer.fsm.may_continue.set()
        assert (await answer)["raised"] is None
    assert set(servicer.seen) == {COMMANDS}


async def test_a_waiting_call_is_refused_if_the_leader_steps_down(directory):
    servicer = Counting(SlowReplay())
    async with running(directory, servicer, unrepeatable=["Call"]) as raft:
        answer = asyncio.create_task(call(raft.me.address))
        await until(lambda: answer.done() or raft._reads.count)
        raft._core.become_follower(raft.term)
        raft._post(Tick())
        outcome = await answer
    assert (outcome["raised"], outcome["trailers"], servicer.seen) == (StatusCode.UNAVAILABLE, [NOTHING_WRITTEN], [])
