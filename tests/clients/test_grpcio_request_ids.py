"""grpcio_channel gives all attempts of a unary call one request id."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest

from pyraft_lite import grpcio_channel, request_id
from raftexample.pb.example_pb2 import AddWordRequest, AddWordResponse, AddWordsResponse
from raftexample.pb.example_pb2_grpc import ExampleServicer, ExampleStub
from tests.clients.test_grpcio_channel import LATE_PINGS, serving

OWN_ID = "order-0123456789"
OWN_METADATA = [("raft-request-id", OWN_ID)]


class FailsOnce(ExampleServicer):
    """Records each attempt, and fails the first unary attempt with each id."""

    def __init__(self):
        self.ids = []

    def record(self, context):
        self.ids.append(request_id(context, required=False).decode())
        self.timeout, self.metadata = context.time_remaining(), dict(context.invocation_metadata())

    async def AddWord(self, request, context):
        self.record(context)
        if self.ids.count(self.ids[-1]) == 1:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "try again")
        return AddWordResponse()

    async def AddWords(self, requests, context):
        self.record(context)
        yield AddWordsResponse()


class Retrying(grpc.UnaryUnaryClientInterceptor):
    def intercept_unary_unary(self, continuation, details, request):
        continuation(details, request).code()
        return continuation(details, request)


class AioRetrying(grpc.aio.UnaryUnaryClientInterceptor):
    async def intercept_unary_unary(self, continuation, details, request):
        await (await continuation(details, request)).code()
        return await continuation(details, request)


class Supplying(grpc.UnaryUnaryClientInterceptor):
    def intercept_unary_unary(self, continuation, details, request):
        return continuation(SimpleNamespace(metadata=[*(details.metadata or ()), *OWN_METADATA], timeout=600), request)


class AioSupplying(grpc.aio.UnaryUnaryClientInterceptor):
    async def intercept_unary_unary(self, continuation, details, request):
        return await continuation(details._replace(metadata=[*details.metadata, *OWN_METADATA], timeout=600), request)


@pytest.fixture(params=["__call__", "with_call", "future", "aio"])
def style(request):
    return request.param


async def served(style, *calls, **keywords):
    """Makes a call with each dictionary of keywords, and returns the servicer."""
    async with serving(servicer := FailsOnce()) as address:
        channel = grpcio_channel(address, aio=style == "aio", request_ids=True, options=LATE_PINGS, **keywords)
        method = ExampleStub(channel).AddWord
        if style == "aio":
            async with channel:
                for call in calls:
                    await method(AddWordRequest(), **call)
        else:
            with channel:
                for call in calls:
                    outcome = await asyncio.to_thread(getattr(method, style), AddWordRequest(), **call)
                    if style == "future":
                        await asyncio.to_thread(outcome.result)
    return servicer


async def test_attempts_share_an_id_and_calls_do_not(style):
    call = {"metadata": grpc.aio.Metadata(("tenant", "blue"), ("trace-bin", b"\xff"))}
    servicer = await served(style, call, call)
    first, second = dict.fromkeys(servicer.ids)
    assert servicer.ids == [first, first, second, second]
    assert (servicer.metadata["tenant"], servicer.metadata["trace-bin"]) == ("blue", b"\xff")
    assert servicer.timeout <= 61


async def test_the_caller_keeps_its_id_and_timeout(style):
    servicer = await served(style, {"metadata": OWN_METADATA, "timeout": 600})
    assert servicer.ids == [OWN_ID, OWN_ID]
    assert servicer.timeout > 61


async def test_metadata_names_may_be_bytes(style):
    servicer = await served(style, {"metadata": [(b"tenant", b"blue"), (b"raft-request-id", OWN_ID.encode())]})
    assert (servicer.ids, servicer.metadata["tenant"]) == ([OWN_ID, OWN_ID], "blue")


async def test_an_interceptor_keeps_its_id_and_timeout(style):
    servicer = await served(style, {}, interceptors=[AioSupplying() if style == "aio" else Supplying()])
    assert servicer.ids == [OWN_ID, OWN_ID]
    assert servicer.timeout > 61


async def test_an_interceptor_retries_with_the_same_id(style):
    servicer = await served(style, {}, {}, attempts=1, interceptors=[AioRetrying() if style == "aio" else Retrying()])
    first, second = dict.fromkeys(servicer.ids)
    assert servicer.ids == [first, first, second, second]


async def test_a_failed_call_raises_its_status(style):
    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
        await served(style, {}, attempts=1)


async def test_a_stream_gets_no_id_and_no_timeout():
    async with serving(servicer := FailsOnce()) as address:
        with grpcio_channel(address, request_ids=True, options=LATE_PINGS) as channel:
            await asyncio.to_thread(list, ExampleStub(channel).AddWords(iter(())))
    assert (servicer.ids, servicer.timeout) == ([""], None)
