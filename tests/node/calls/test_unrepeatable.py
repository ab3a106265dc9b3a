"""A method with an effect outside Raft starts at most once for each call, whichever attempt or node fails."""

from contextlib import asynccontextmanager

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpc import StatusCode
from grpc_interceptor import AsyncServerInterceptor

from grpc_lite.server.engines import ENGINES
from grpc_lite.status import NOTHING_WRITTEN
from pyraft_lite import CallError, LeaderChannel, OverloadedError
from pyraft_lite.clients.retry_header import RETRY_HEADER
from tests.parity.servers import NAME, Stub, call, register, two_nodes

METHODS = "Call", "List", "Chat"


async def read(raft, context):
    await raft.read_index()


@asynccontextmanager
async def charging(tmp_path, then=read, *, unrepeatable=METHODS, forward=Stub, engine=ENGINES[0], interceptors=()):
    """Yields two nodes whose methods add their node's id to ``charges``, and then call ``then(raft, context)``."""
    charges = []

    class Service:
        def __init__(self, raft):
            self.raft = raft

        async def Call(self, request, context):
            charges.append(self.raft.id)
            await then(self.raft, context)
            return request

        async def List(self, request, context):
            yield await self.Call(request, context)

        async def Chat(self, requests, context):
            yield await self.Call(await anext(requests), context)

    def add(node):
        node.add_service(
            NAME, Service(node.raft), register, forward=forward, unrepeatable=unrepeatable, interceptors=interceptors
        )

    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        cluster.charges = charges
        yield cluster


async def overload(raft, context):
    raise OverloadedError("busy")


async def abort(raft, context):
    await context.abort(StatusCode.UNAVAILABLE, "busy")


async def disconnect(raft, context):
    context._connection._transport.abort()


@pytest.mark.parametrize(
    ("fail", "code"),
    [(overload, StatusCode.UNKNOWN), (abort, StatusCode.UNAVAILABLE), (disconnect, StatusCode.UNKNOWN)],
)
async def test_a_client_that_retries_does_not_start_the_method_again(tmp_path, fail, code):
    async with charging(tmp_path, fail) as cluster, LeaderChannel(cluster.leader) as channel:
        with pytest.raises(CallError) as caught:
            await Stub(channel).Call(StringValue(), timeout=60)
    assert (cluster.charges, caught.value.code(), caught.value.had_no_effect) == (["a"], code, False)


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_doubtful_retry_does_not_start_the_method(tmp_path, engine):
    async with charging(tmp_path, engine=engine) as cluster:
        for method in METHODS:
            for address in cluster.leader, cluster.follower:
                code, details = (await call(address, method, metadata=[RETRY_HEADER]))["status"]
                assert (code, "unrepeatable" in details) == (StatusCode.UNKNOWN, True)
    assert cluster.charges == []


@pytest.mark.parametrize("method", METHODS)
async def test_a_follower_forwards_the_call_without_starting_the_method(tmp_path, method):
    async with charging(tmp_path) as cluster:
        assert (await call(cluster.follower, method))["raised"] is None
    assert cluster.charges == ["a"]


@pytest.mark.parametrize("method", METHODS)
async def test_a_follower_that_does_not_forward_lets_the_client_try_the_leader(tmp_path, method):
    async with charging(tmp_path, forward=None) as cluster:
        outcome = await call(cluster.follower, method)
    assert (cluster.charges, outcome["raised"], outcome["trailers"]) == ([], StatusCode.UNAVAILABLE, [NOTHING_WRITTEN])


async def test_an_interceptor_that_retries_does_not_start_the_method_again(tmp_path):
    class Retrying(AsyncServerInterceptor):
        async def intercept(self, method, request, context, method_name):
            try:
                return await method(request, context)
            except ConnectionError:
                return await method(request, context)

    async def fail(raft, context):
        raise ConnectionError

    async with charging(tmp_path, fail, interceptors=[Retrying()]) as cluster:
        code, details = (await call(cluster.leader))["status"]
    assert (cluster.charges, code, "unrepeatable" in details) == (["a"], StatusCode.UNKNOWN, True)


async def test_a_call_that_the_function_allows_to_repeat_starts_anywhere(tmp_path):
    async with charging(tmp_path, unrepeatable={"Call": lambda request, error: request.value == "charge"}) as cluster:
        for text in "look up", "charge":
            await call(cluster.follower, text=text, metadata=[RETRY_HEADER])
    assert cluster.charges == ["b", "a"]


async def test_the_function_can_allow_a_retry_after_a_rejection(tmp_path):
    async def overload_once(raft, context):
        if len(cluster.charges) == 1:
            await overload(raft, context)

    unrepeatable = {"Call": lambda request, error: not error.had_no_effect}
    async with charging(tmp_path, overload_once, unrepeatable=unrepeatable) as cluster:
        async with LeaderChannel(cluster.leader) as channel:
            await Stub(channel).Call(StringValue(), timeout=60)
        assert cluster.charges == ["a", "a"]
