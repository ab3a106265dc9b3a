"""The status of a method with several commands, whether it awaits them in turn, with ``gather`` or in a TaskGroup."""

import asyncio

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpc import StatusCode
from grpc_interceptor import AsyncServerInterceptor

from grpc_lite.client.channel import Channel
from pyraft_lite import CallError, State
from pyraft_lite.clients.retries import judge
from pyraft_lite.core.errors import DiskFullError, LeadershipLostError, NotLeaderError, OverloadedError
from pyraft_lite.node.calls.failures import unwrap_group
from raftexample.application import encode_word
from tests.parity.servers import NAME, Stub, call, new_node, register, start, two_nodes
from tests.support.timing import until

WORD = encode_word("word")


async def in_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        for each in coroutines:
            group.create_task(each)


async def in_nested_groups(*coroutines):
    await in_group(*(in_group(each) for each in coroutines))


async def fail(error):
    raise error


ERRORS = {
    "value": lambda context: fail(ValueError("bad")),
    "status": lambda context: fail(CallError(StatusCode.NOT_FOUND, "gone")),
    "lost": lambda context: fail(LeadershipLostError()),
    "abort": lambda context: context.abort(StatusCode.ALREADY_EXISTS, "taken"),
}
WAYS = {"gather": asyncio.gather, "group": in_group, "nested": in_nested_groups}


class Concurrent:
    def __init__(self, raft):
        self.raft = raft

    async def Call(self, request, context):
        way, _, error = request.value.partition(" ")
        await WAYS[way](self.raft.apply(WORD), self.raft.apply(WORD))
        if error:
            await WAYS[way](ERRORS[error](context), asyncio.sleep(0))
        return StringValue(value="done")

    async def List(self, request, context):
        yield await self.Call(request, context)


class Barrier(grpc.aio.ServerInterceptor):
    def __init__(self, raft):
        self.raft = raft

    async def intercept_service(self, continuation, details):
        await in_group(self.raft.barrier())
        return await continuation(details)


class Passive(Barrier):
    async def intercept_service(self, continuation, details):
        return await continuation(details)


@pytest.mark.parametrize("interceptor", [None, Passive, Barrier])
@pytest.mark.parametrize("forward", [Stub, None])
async def test_a_task_group_behaves_like_gather(tmp_path, caplog, interceptor, forward):
    def add(node):
        interceptors = interceptor and [interceptor(node.raft)]
        node.add_service(NAME, Concurrent(node.raft), register, forward=forward, interceptors=interceptors)

    async with two_nodes(tmp_path, add) as cluster:
        forwarded = await call(cluster.follower, text="group")
        assert forwarded["raised"] is (None if forward else StatusCode.UNAVAILABLE)
        for address in (cluster.leader, cluster.follower):
            for method in ("Call", "List"):
                for error in ("", *ERRORS):
                    expected = await call(address, method, f"gather {error}")
                    assert await call(address, method, f"group {error}") == expected
                    assert await call(address, method, f"nested {error}") == expected
    assert "unexpectedly" not in caplog.text


@pytest.mark.parametrize("other", [LeadershipLostError(), CallError(StatusCode.UNAVAILABLE, "")])
def test_an_unknown_outcome_outweighs_a_rejection(other):
    group = ExceptionGroup("", [NotLeaderError(), ExceptionGroup("", [other])])
    assert unwrap_group(group, (NotLeaderError, type(other))) is other


async def test_a_bug_beside_a_rejection_is_logged_and_not_forwarded(tmp_path, caplog):
    class Buggy(Concurrent):
        async def Call(self, request, context):
            raise ExceptionGroup("both", [NotLeaderError(), KeyError(self.raft.id)])

    def add(node):
        node.add_service(NAME, Buggy(node.raft), register, forward=Stub)

    async with two_nodes(tmp_path, add) as cluster:
        assert (await call(cluster.follower))["raised"] is StatusCode.UNKNOWN
    assert "KeyError: 'b'" in caplog.text
    assert "KeyError: 'a'" not in caplog.text


class Overloading:
    """Proposes a command as the request says, and then fails as if a second one had been rejected."""

    def __init__(self, raft):
        self.raft = raft

    async def Call(self, request, context):
        if request.value == "apply":
            await self.raft.apply(WORD)
        elif request.value == "batch":
            await self.raft.apply_all([WORD, WORD])
        elif request.value == "thread":
            await asyncio.to_thread(asyncio.run, self.raft.apply(WORD))
        elif request.value == "group":
            await in_group(self.raft.apply(WORD), fail(DiskFullError("a")))
        elif request.value == "downstream":
            await self.raft.apply(WORD)
            raise CallError(StatusCode.RESOURCE_EXHAUSTED, "a different service is overloaded")
        elif request.value == "rejected":
            await asyncio.gather(self.raft.apply(bytes(5 << 20)), return_exceptions=True)
        raise OverloadedError("overloaded: too many commands")


@pytest.mark.parametrize("repeatable", [["Call"], []])
async def test_an_overload_after_a_command_is_retried_only_if_the_method_is_repeatable(tmp_path, repeatable):
    def add(node):
        node.add_service(NAME, Overloading(node.raft), register, repeatable=repeatable)

    after_command = StatusCode.RESOURCE_EXHAUSTED if repeatable else StatusCode.UNKNOWN
    async with two_nodes(tmp_path, add) as cluster:
        for text in ("apply", "batch", "thread", "group"):
            assert (await call(cluster.leader, text=text))["raised"] is after_command
        for text in ("nothing", "rejected"):
            assert (await call(cluster.leader, text=text))["raised"] is StatusCode.RESOURCE_EXHAUSTED
        async with Channel(cluster.leader) as channel:
            with pytest.raises(CallError, match="RESOURCE_EXHAUSTED") as failed:
                await start(channel, "Call", "downstream")
        assert judge(failed.value).is_retried == bool(repeatable)


class Auditing(AsyncServerInterceptor):
    async def intercept(self, method, request, context, method_name):
        await method(request, context)
        await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("unrepeatable", "interceptors"),
    [(["Call"], []), (["Call"], [Auditing()]), ({"Call": lambda request, error: True}, []), ([], [])],
)
async def test_an_unrepeatable_call_that_a_stop_interrupts_is_not_retried(tmp_path, unrepeatable, interceptors):
    class Stopping:
        async def Call(self, request, context):
            node.stop()
            if not interceptors:
                await asyncio.Event().wait()

    async with new_node(tmp_path / "a", bootstrap=True, stop_grace=0) as node:
        node.add_service(NAME, Stopping(), register, unrepeatable=unrepeatable, interceptors=interceptors)
        running = asyncio.create_task(node.run())
        await until(lambda: node.is_serving.is_set() and node.raft.state is State.LEADER)
        async with Channel(node.raft.me.address) as channel:
            with pytest.raises(CallError, match="the server is stopping") as failed:
                await start(channel, "Call", "")
        await running
    assert judge(failed.value).is_retried == (not unrepeatable)
