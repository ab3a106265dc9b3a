"""A unary call on a LeaderChannel is still a lazy coroutine, and its error describes all its attempts."""

import asyncio
import copy
import inspect
import pickle
from functools import partial
from types import CoroutineType
from typing import AnyStr, Generic

import grpc
import pytest

from pyraft_lite import CallError, LeaderChannel, LeaderStream
from pyraft_lite.clients.leader_channel import NotSentError, RefusedError
from pyraft_lite.core import errors
from tests.clients.test_leader_channel import healthy
from tests.clients.test_refused_clients import refusing
from tests.grpc_lite.h2_peer import OK, answer
from tests.parity.test_channels import UNARY, WAIT_TIMEOUT, Service, start

PATH = "/Echo/Unary"


def calls_at(peer):
    return sum(headers[b":path"] == PATH.encode() for headers in peer.headers)


@pytest.fixture
async def service():
    async with Service().running() as service:
        yield service


@pytest.fixture
async def channel(service):
    async with LeaderChannel(service.address) as channel:
        yield channel


async def test_a_call_passes_for_a_native_coroutine(channel):
    method = channel.unary_unary("/Test/unary_unary")
    assert inspect.iscoroutinefunction(method)
    call = partial(method, timeout=WAIT_TIMEOUT)(b"")
    assert inspect.iscoroutine(call)
    assert inspect.getcoroutinestate(call) == inspect.CORO_CREATED
    assert {name for name in dir(CoroutineType) if not name.startswith("_")} <= {*dir(type(call))}
    task = asyncio.create_task(call)
    assert "LeaderCall" in repr(task)
    expected = await task
    assert await call.code() is grpc.StatusCode.OK
    assert await asyncio.gather(method(b""), asyncio.wait_for(method(b""), WAIT_TIMEOUT)) == [await method(b"")] * 2

    def from_thread(loop):
        return asyncio.run_coroutine_threadsafe(method(b"", timeout=WAIT_TIMEOUT), loop).result()

    assert await asyncio.to_thread(from_thread, asyncio.get_running_loop()) == expected


async def test_a_channel_and_a_call_are_created_without_an_event_loop(service):
    def run():
        channel = LeaderChannel(service.address)
        with asyncio.Runner() as runner:
            response = runner.run(start(channel, UNARY, b"hello"))
            runner.run(channel.close())
        return response

    assert b"hello" in await asyncio.to_thread(run)


async def test_a_call_that_is_cancelled_before_it_starts_is_never_sent(service, channel):
    calls = idle, closed, in_task, with_callback = [start(channel, UNARY, b"hold") for _ in range(4)]
    await start(channel, UNARY)
    idle.cancel()
    closed.close()
    asyncio.create_task(in_task).cancel()
    with_callback.add_done_callback(lambda _: None)
    with_callback.cancel()
    await start(channel, UNARY)
    for call in calls:
        assert await call.code() is grpc.StatusCode.CANCELLED
        with pytest.raises(asyncio.CancelledError):
            await call
    assert not service.holding.is_set()


async def test_invalid_arguments_reach_every_waiter(channel):
    call = start(channel, UNARY, metadata=("id", "42"))
    for waiter in (call.code(), call):
        with pytest.raises(TypeError, match="want pairs"):
            await waiter


async def test_a_dict_is_metadata(channel):
    assert b"[('id', '42')]" in await start(channel, UNARY, metadata={"id": "42"})


@pytest.mark.virtual_time
async def test_cancel_stops_the_retries():
    async with healthy(answer(*OK, (b"grpc-status", b"14"))) as peer, LeaderChannel(peer.address) as channel:
        call = channel.unary_unary(PATH)(b"")
        task = asyncio.create_task(call)
        await peer.until(lambda: calls_at(peer) == 2)
        await asyncio.sleep(0.05)
        assert call.cancel()
        await asyncio.sleep(5)
        assert (task.cancelled(), calls_at(peer)) == (True, 2)


@pytest.mark.virtual_time
@pytest.mark.parametrize("keywords", [{"timeout": 5}, {"wait_for_ready": False}])
async def test_only_a_call_that_was_never_sent_had_no_effect(keywords):
    async with healthy(lambda *_: None) as peer:
        channel = LeaderChannel(peer.address)
        method = partial(channel.unary_unary(PATH), b"", **keywords)
        sent = asyncio.create_task(method())
        await peer.until(lambda: calls_at(peer))
        peer.writers[0].close()
    async with channel:
        for call, had_no_effect in ((sent, False), (method(), True)):
            with pytest.raises(CallError, match="no node leads") as failed:
                await call
            assert failed.value.had_no_effect is had_no_effect


@pytest.mark.virtual_time
async def test_only_a_request_that_no_stream_has_sent_had_no_effect():
    async with healthy(lambda *_: None) as peer:
        channel = LeaderChannel(peer.address)
        stream = await LeaderStream(channel, channel.stream_stream(PATH)).__aenter__()
        sent = stream.send(b"")
        await asyncio.sleep(1)
        peer.writers[0].close()
    await asyncio.sleep(1)
    async with channel, refusing(peer.address):
        failures = await asyncio.gather(sent, stream.send(b""), return_exceptions=True)
        await stream.__aexit__()
    assert [each.had_no_effect for each in failures] == [False, True]


async def test_a_channel_that_was_not_entered_names_an_unknown_host(monkeypatch):
    monkeypatch.setattr("pyraft_lite.clients.nodes.endpoints_of", lambda _: asyncio.sleep(0, []))
    channel = LeaderChannel("typo:1")
    with pytest.raises(CallError, match="UNAVAILABLE: cannot resolve typo:1"):
        await start(channel, UNARY, attempts=2)
    await channel.close()
    with pytest.raises(CallError, match="the channel is closed"):
        await start(channel, UNARY)


class OutOfStockError(CallError):
    def __init__(self, item):
        super().__init__(grpc.StatusCode.NOT_FOUND, f"no {item}")
        self.item = item


@pytest.mark.parametrize(
    "error",
    [
        *(kind(grpc.StatusCode.UNAVAILABLE, "text", "reason") for kind in (CallError, NotSentError, RefusedError)),
        OutOfStockError("tea"),
        *(
            kind("text")
            for name, kind in vars(errors).items()
            if name.endswith("Error") and kind is not errors.CommandFailedError
        ),
        errors.CommandFailedError("KeyError", "text"),
        errors.with_unknown_effect(errors.NotLeaderError()),
    ],
)
def test_errors_survive_pickling_and_copying(error):
    for other in (pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert (type(other), str(other), vars(other)) == (type(error), str(error), vars(error))


def test_a_subclass_cannot_override_attempt():
    with pytest.raises(TypeError, match=r"stubs do not call WithToken\.attempt"):

        class WithToken(LeaderChannel):
            async def attempt(self, *arguments):
                return await super().attempt(*arguments)


def test_a_subclass_may_be_generic():
    class Typed(LeaderChannel, Generic[AnyStr]):
        pass

    assert Typed[str].__origin__ is Typed
