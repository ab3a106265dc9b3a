"""Each client adds the retry header after an attempt that may have written, and only then."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import grpc
import pytest
from grpc import StatusCode
from grpc_health.v1 import health, health_pb2_grpc

from grpc_lite.server.server import AsyncioServer
from grpc_lite.status import NO_RETRY, NOTHING_WRITTEN, OVERLOADED, REASON
from pyraft_lite import CallError, LeaderChannel, LeaderStream, grpcio_channel
from pyraft_lite.clients.leader_channel import RAFT_LEADER
from pyraft_lite.clients.retry_header import RETRY_HEADER, served_call
from raftexample.pb.example_pb2 import AddWordRequest, AddWordResponse, AddWordsRequest, AddWordsResponse
from raftexample.pb.example_pb2_grpc import ExampleServicer, ExampleStub, add_ExampleServicer_to_server
from tests.clients.test_grpcio_channel import LATE_PINGS, WAIT_TIMEOUT, AsyncCounting, Counting, serving
from tests.support.timing import until

CLEAN, DOUBTFUL = (NOTHING_WRITTEN,), ()
"""The trailers of a failed attempt."""


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch):
    for module in "leader_channel", "grpcio_calls":
        monkeypatch.setattr(f"pyraft_lite.clients.{module}.FIRST_PAUSE", 0.001)


@pytest.fixture
def pauses(monkeypatch):
    """Records the failures, and makes each pause last a second."""
    failures = []
    monkeypatch.setattr("pyraft_lite.clients.backoff.Backoff.after", lambda _, error: failures.append(error) or 1)
    return failures


def retry_headers_in(context):
    return [tuple(each) for each in context.invocation_metadata()].count(RETRY_HEADER)


class Failing(ExampleServicer):
    """Fails its first calls with UNAVAILABLE and the given trailers. A stream fails after it has read two requests.

    Attributes:
        retry_headers: How many retry headers each call had.
        words: The requests that it has read, each with the retry headers of its call.
    """

    def __init__(self, *failures, refuses_retries=False):
        self.failures = list(failures)
        self.refuses_retries = refuses_retries
        self.retry_headers, self.words, self.timeouts = [], [], []

    async def AddWord(self, request, context):
        self.retry_headers.append(retry_headers_in(context))
        self.words.append(request.word)
        self.timeouts.append(context.time_remaining())
        if self.failures:
            await context.abort(StatusCode.UNAVAILABLE, "as told", self.failures.pop(0))
        context.set_trailing_metadata([("last", "yes")])
        return AddWordResponse(commit_index=7)

    async def AddWords(self, requests, context):
        self.retry_headers.append(retry_headers := retry_headers_in(context))
        self.metadata = dict(context.invocation_metadata())
        if retry_headers and self.refuses_retries:
            await context.abort(StatusCode.UNKNOWN, "no request id")
        if self.failures:
            await anext(requests), await anext(requests)
            await context.abort(StatusCode.UNAVAILABLE, "as told", self.failures.pop(0))
        async for request in requests:
            self.words.append((request.words[0], retry_headers))
            yield AddWordsResponse()


@pytest.fixture(params=["own", "__call__", "with_call", "future", "intercepted", "aio", "aio intercepted"])
def style(request):
    return request.param


@asynccontextmanager
async def calling(style, address, **keywords):
    """Yields a coroutine function that calls ``AddWord`` in the given style."""
    if style == "own":
        channel = LeaderChannel(address)
    else:
        is_aio = style.startswith("aio")
        interceptors = [AsyncCounting() if is_aio else Counting()] if "intercepted" in style else []
        channel = grpcio_channel(address, aio=is_aio, interceptors=interceptors, **{"options": LATE_PINGS, **keywords})
    method = ExampleStub(channel).AddWord

    def block(request, **options):
        outcome = getattr(method, style.replace("intercepted", "__call__"))(request, **options)
        return outcome.result() if style == "future" else outcome[0] if style == "with_call" else outcome

    async def call(timeout=WAIT_TIMEOUT, **options):
        send = partial(asyncio.to_thread, block) if isinstance(channel, grpc.Channel) else method
        return await send(AddWordRequest(), timeout=timeout, **options)

    try:
        yield call
    finally:
        if closing := channel.close():
            await closing


@pytest.mark.parametrize(
    ("failures", "retry_headers"),
    [
        ([CLEAN, CLEAN], [0, 0, 0]),
        ([CLEAN, DOUBTFUL, CLEAN, DOUBTFUL], [0, 0, 1, 1, 1]),
        ([((REASON, OVERLOADED),)], [0, 1]),
    ],
)
async def test_all_attempts_after_a_doubtful_one_have_the_header(style, failures, retry_headers):
    async with serving(service := Failing(*failures)) as address, calling(style, address) as call:
        assert (await call()).commit_index == 7
        await call()
    assert service.retry_headers == [*retry_headers, 0]


async def test_a_header_that_the_caller_passes_on_is_sent_once(style):
    async with serving(service := Failing(DOUBTFUL)) as address, calling(style, address) as call:
        await call(metadata=[RETRY_HEADER])
    assert service.retry_headers == [1, 1]


@pytest.mark.parametrize(("trailers", "attempts"), [((NO_RETRY,), 1), (CLEAN, 5)])
async def test_a_call_fails_with_the_status_of_its_last_attempt(style, trailers, attempts):
    async with serving(service := Failing(*[trailers] * 9)) as address, calling(style, address) as call:
        with pytest.raises(grpc.RpcError) as failed:
            await call()
    assert (failed.value.code(), failed.value.details()) == (StatusCode.UNAVAILABLE, "as told")
    assert len(service.retry_headers) == attempts


async def test_all_attempts_share_the_timeout(style, monkeypatch):
    for module in "leader_channel", "grpcio_calls":
        monkeypatch.setattr(f"pyraft_lite.clients.{module}.FIRST_PAUSE", 0.4)
    async with serving(service := Failing(CLEAN)) as address, calling(style, address) as call:
        await call(timeout=9)
    assert service.timeouts[1] < 8.8


async def test_a_call_is_noted_in_the_call_that_is_being_served(style):
    async with serving(Failing()) as address, calling(style, address) as call:
        served_call.set(served := SimpleNamespace(outside_calls=0))
        await call()
    assert served.outside_calls == 1


async def test_streams_are_noted_in_the_call_that_is_being_served():
    async with (
        serving(Failing()) as address,
        LeaderChannel(address) as own,
        LeaderStream(own, ExampleStub(own).AddWords) as stream,
        grpcio_channel(address, aio=True) as aio,
    ):
        served_call.set(served := SimpleNamespace(outside_calls=0))
        await stream.send(AddWordsRequest(words=["a"]))
        with grpcio_channel(address) as blocking:
            for channel in own, aio, blocking:
                ExampleStub(channel).AddWords(iter(())).cancel()
            blocking.stream_unary("/Example/AddWords").future(iter(())).cancel()
    assert served.outside_calls == 5


# -- grpcio_channel ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("style", ["__call__", "future", "aio", "aio intercepted"])
async def test_an_attempt_that_has_found_no_leader_does_not_add_the_header(style, pauses):
    server, statuses, service = AsyncioServer(), health.aio.HealthServicer(), Failing()
    await statuses.set(RAFT_LEADER, "NOT_SERVING")
    health_pb2_grpc.add_HealthServicer_to_server(statuses, server)
    add_ExampleServicer_to_server(service, server)
    try:
        async with calling(style, f"127.0.0.1:{await server.start('127.0.0.1:0')}") as call:
            running = asyncio.create_task(call(wait_for_ready=False))
            await until(lambda: pauses)
            await statuses.set(RAFT_LEADER, "SERVING")
            await running
    finally:
        await server.stop()
    assert service.retry_headers == [0]


@pytest.mark.parametrize("style", ["__call__", "aio"])
async def test_a_method_config_replaces_the_retries(style):
    options = {**LATE_PINGS, "grpc.service_config": '{"methodConfig": [{"name": [{}], "waitForReady": true}]}'}
    async with serving(Failing(CLEAN)) as address, calling(style, address, options=options) as call:
        with pytest.raises(grpc.RpcError, match="as told"):
            await call()


async def test_a_stream_of_grpcio_is_not_repeated():
    async with serving(service := Failing(DOUBTFUL)) as address:
        with grpcio_channel(address, options=LATE_PINGS) as channel, pytest.raises(grpc.RpcError, match="as told"):
            await asyncio.to_thread(list, ExampleStub(channel).AddWords(iter([AddWordsRequest()] * 2)))
    assert service.retry_headers == [0]


async def test_a_future_retries_its_original_request_in_the_background():
    async with serving(service := Failing(CLEAN, CLEAN)) as address:
        with grpcio_channel(address, options=LATE_PINGS) as channel:
            future, finished = ExampleStub(channel).AddWord.future(request := AddWordRequest(word="a")), []
            request.word = "changed"
            future.add_done_callback(finished.append)
            with pytest.raises(grpc.FutureTimeoutError):
                future.result(0)  # The server needs this event loop.
            await until(lambda: finished)
    assert (finished, service.words) == ([future], ["a"] * 3)
    assert (future.code(), future.exception(), future.cancel()) == (StatusCode.OK, None, False)
    assert dict(future.trailing_metadata()) == {"last": "yes"}


@pytest.mark.parametrize("interceptors", [[], [AsyncCounting()]])
async def test_an_aio_call_retries_its_original_request_in_the_background(interceptors):
    async with (
        serving(service := Failing(CLEAN, CLEAN)) as address,
        grpcio_channel(address, aio=True, interceptors=interceptors, options=LATE_PINGS) as channel,
    ):
        call, finished = ExampleStub(channel).AddWord(request := AddWordRequest(word="a")), []
        await until(lambda: service.words)
        request.word = "changed"
        await until(call.done)
        call.add_done_callback(finished.append)
        assert (finished, service.words, call.cancel()) == ([call], ["a"] * 3, False)
        assert (await call.code(), (await call.trailing_metadata())["last"]) == (StatusCode.OK, "yes")
        assert (await call).commit_index == 7


async def test_a_call_that_is_cancelled_between_attempts_is_not_retried(pauses):
    async with (
        serving(service := Failing(CLEAN, CLEAN, CLEAN)) as address,
        grpcio_channel(address, aio=True, options=LATE_PINGS) as aio,
    ):
        with grpcio_channel(address, options=LATE_PINGS) as blocking:
            future = ExampleStub(blocking).AddWord.future(AddWordRequest())
            call, awaited = (ExampleStub(aio).AddWord(AddWordRequest()) for _ in range(2))
            task = asyncio.ensure_future(awaited)
            await until(lambda: len(pauses) == 3)
            assert (future.cancel(), call.cancel(), task.cancel()) == (True, True, True)
            await asyncio.sleep(1.2)
    assert len(service.retry_headers) == 3
    assert (future.cancelled(), call.cancelled(), awaited.cancelled()) == (True, True, True)
    assert future.code() is await call.code() is StatusCode.CANCELLED
    with pytest.raises(grpc.FutureCancelledError):
        future.result()
    with pytest.raises(asyncio.CancelledError):
        await call


@pytest.mark.parametrize("style", ["__call__", "future", "aio"])
async def test_a_call_keeps_its_error_if_the_channel_closes_between_attempts(style, pauses):
    async with serving(Failing(CLEAN)) as address:
        async with calling(style, address) as call:
            running = asyncio.create_task(call())
            await until(lambda: pauses)
        with pytest.raises(grpc.RpcError, match="as told"):
            await running


# -- LeaderStream -----------------------------------------------------------------------------------------------------


async def send_around_a_failure(service):
    """Sends a and b, which a stream fails to answer, and c before the next stream starts. Returns their outcomes."""
    async with serving(service) as address, LeaderChannel(address) as channel:
        futures = []

        def send(word):
            futures.append(stream.send(AddWordsRequest(words=[word])))

        def begin(requests):
            if service.retry_headers and len(futures) == 2:
                send("c")
            return ExampleStub(channel).AddWords(requests, metadata=[("tenant", "blue")])

        async with LeaderStream(channel, begin) as stream:
            send("a")
            send("b")
            await until(lambda: len(futures) == 3 and all(each.done() for each in futures))
    assert service.metadata["tenant"] == "blue"
    return [each.exception() for each in futures]


@pytest.mark.parametrize("failures", [[DOUBTFUL], [DOUBTFUL, CLEAN]])
async def test_only_doubtful_requests_are_resent_with_the_header(failures):
    assert await send_around_a_failure(service := Failing(*failures)) == [None] * 3
    assert service.words == [("a", 1), ("b", 1), ("c", 0)]


async def test_a_stream_that_has_written_nothing_is_resent_without_the_header():
    assert await send_around_a_failure(service := Failing(CLEAN)) == [None] * 3
    assert (service.retry_headers, service.words) == ([0, 0], [("a", 0), ("b", 0), ("c", 0)])


async def test_a_refusal_of_the_retried_stream_fails_only_the_doubtful_requests():
    *doubtful, last = await send_around_a_failure(service := Failing(DOUBTFUL, refuses_retries=True))
    assert [(type(each), each.code()) for each in doubtful] == [(CallError, StatusCode.UNKNOWN)] * 2
    assert (last, service.words) == (None, [("c", 0)])
