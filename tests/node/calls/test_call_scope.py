"""Aborts without ``await`` among interceptors. ``tests/parity/test_methods.py`` has those of methods."""

import asyncio
import contextvars
import inspect
import warnings
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import grpc
import pytest
from opentelemetry.instrumentation.grpc import aio_server_interceptor

from grpc_lite.server.engines import ENGINES
from pyraft_lite.sqlite import SqliteFSM
from tests.node.calls.intercepting import Wrap, passing, serve
from tests.parity.methods import DENIED, OK
from tests.parity.servers import NAME, Stub, call, plain_server, register, two_nodes
from tests.support.timing import until


class Empty(SqliteFSM):
    pass


class WithUser(dict):
    def __init__(self, context):
        super().__init__(user="ada")
        self.context = context

    def __getattr__(self, name):
        return getattr(self.context, name)


class WithAbort(WithUser):
    async def abort(self, *arguments):
        await self.context.abort(*arguments)


class Cached(grpc.aio.ServerInterceptor):
    def __init__(self, interceptor):
        self._interceptor, self._handler = interceptor, None

    async def intercept_service(self, continuation, details):
        self._handler = self._handler or await self._interceptor.intercept_service(continuation, details)
        return self._handler


def checked(method):
    async def run(request, context):
        if request.value == "interceptor":
            context.abort(*DENIED)
        return await method(request, context)

    return run


OUTER = {
    "telemetry": aio_server_interceptor,
    "plain": lambda: Wrap(lambda method: lambda request, context: method(request, context)),
    "wrapper": lambda: passing(WithUser),
    "own abort": lambda: passing(WithAbort),
}


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("outer", OUTER)
async def test_a_discarded_abort_works_behind_an_interceptor_that_replaces_the_context(tmp_path, engine, outer):
    admitted = []

    class Servicer:
        async def Call(self, request, context):
            if request.value == "method":
                context.abort(*DENIED)
            if isinstance(context, WithUser):
                context["role"] = context["user"]
                assert "role" in context
            assert outer != "wrapper" or type(context) is WithUser
            admitted.append(request.value)
            return request

    async with serve(tmp_path, Servicer(), engine, [OUTER[outer](), Wrap(checked)]) as cluster:
        for address in cluster.leader, cluster.follower:
            statuses = [(await call(address, text=each))["status"] for each in ("interceptor", "method", "neither")]
            assert statuses == [DENIED, DENIED, OK]
    assert admitted == ["neither"] * 2


async def test_a_cached_handler_does_not_carry_an_abort_into_the_next_call(tmp_path):
    class Servicer:
        async def Call(self, request, context):
            return request

    async with serve(tmp_path, Servicer(), "asyncio", [Cached(passing(WithAbort)), Wrap(checked)]) as cluster:
        statuses = [(await call(cluster.leader, text=each))["status"] for each in ("first", "interceptor", "next")]
    assert statuses == [OK, DENIED, OK]


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_stream_sends_nothing_after_a_caught_abort(tmp_path, engine):
    has_same_context = []

    class Servicer:
        async def List(self, request, context):
            context.add_done_callback(lambda done: has_same_context.append(done is context))
            with suppress(grpc.aio.AbortError):
                context.abort(*DENIED)
            await context.write(request)

        async def Chat(self, requests, context):
            async for request in requests:
                with suppress(grpc.aio.AbortError):
                    context.abort(*DENIED)
                yield request

    async with serve(tmp_path, Servicer(), engine) as cluster:
        for method in "List", "Chat":
            seen = await call(cluster.leader, method)
            assert (seen["status"], seen["responses"]) == (DENIED, [])
        await until(lambda: has_same_context == [True])


def recognition(function):
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return inspect.iscoroutinefunction(function), asyncio.iscoroutinefunction(function), function.__name__


class Inspecting:
    """Records what ``inspect`` and ``asyncio`` make of its aborts, and then discards one."""

    def __init__(self, raft=None):
        self._raft, self.seen = raft, set()

    async def Call(self, request, context):
        self.seen.add((recognition(context.abort), recognition(context.abort_with_status)))
        if self._raft is not None:
            await self._raft.barrier()  # A follower forwards the call.
            status = SimpleNamespace(code=DENIED[0], details=DENIED[1], trailing_metadata=())
            partial(context.abort_with_status, status)()
        return request


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("options", [{}, {"new_fsm": Empty}], ids=["plain", "sqlite"])
@pytest.mark.parametrize("kinds", [[], [WithUser], [WithAbort]], ids=["node's", "wrapper", "own abort"])
async def test_aborts_are_coroutine_functions_as_under_grpc_aio(tmp_path, engine, options, kinds):
    oracle, servicers = Inspecting(), []
    async with plain_server(oracle) as address:
        await call(address)
    expected = {((True, True, "abort"), (True, True, "abort_with_status"))}
    if engine == "grpcio" and oracle.seen != expected:
        pytest.skip("the aborts of this version of grpcio are no coroutine functions")

    def add(node):
        servicers.append(Inspecting(node.raft))
        node.add_service(NAME, servicers[-1], register, forward=Stub, interceptors=[*map(passing, kinds)])

    async with two_nodes(tmp_path, add, grpc_engine=engine, **options) as cluster:
        for address in cluster.leader, cluster.follower:
            assert (await call(address))["status"] == DENIED
    assert [each.seen for each in servicers] == [expected] * 2


async def test_a_method_behind_a_plain_handler_recognizes_its_aborts(tmp_path):
    servicer, plain = Inspecting(), Wrap(lambda method: lambda request, context: method(request, context))
    async with serve(tmp_path, servicer, "asyncio", [plain]) as cluster:
        await call(cluster.leader)
    assert servicer.seen == {((True, True, "abort"), (True, True, "abort_with_status"))}


async def test_an_abort_that_raises_at_once_is_no_coroutine_function(tmp_path):
    seen = []

    def look(context):
        seen.extend(map(inspect.iscoroutinefunction, (context.abort, context.abort_with_status)))

    def plain(method):
        return lambda request, context: look(context) or method(request, context)

    class Servicer:
        async def Call(self, request, context):
            await fsms[0].read(lambda _: look(context))
            return request

    for name, interceptors in ("read", []), ("handler", [Wrap(plain)]):
        fsms = [Empty(), Empty()]
        async with serve(tmp_path / name, Servicer(), "asyncio", interceptors, new_fsm=iter(fsms).__next__) as cluster:
            assert (await call(cluster.leader))["status"] == OK
    assert seen == [False] * 6


def deny(context):
    return context.abort(*DENIED)


def deny_with_cleanup(context):
    try:
        return context.abort(*DENIED)
    finally:
        context.time_remaining()


async def keep(context):
    return [deny(context)]


CHECKS = {
    "kept": keep,
    "finally": lambda context: asyncio.sleep(0, deny_with_cleanup(context)),
    "thread": lambda context: asyncio.to_thread(deny, context),
    "thread without a context": lambda context: asyncio.get_running_loop().run_in_executor(None, deny, context),
}


@pytest.mark.parametrize("engine", ENGINES)
async def test_an_abort_stops_its_call_however_it_is_spelled(tmp_path, engine):
    passed = []

    class Servicer:
        async def Call(self, request, context):
            await CHECKS[request.value](context)
            passed.append(request.value)
            return request

    async with serve(tmp_path, Servicer(), engine, []) as cluster:
        for check in CHECKS:
            assert (await call(cluster.leader, text=check))["status"] == DENIED
    assert passed == []


async def test_the_abort_of_a_different_call_does_not_stop_its_caller(tmp_path):
    victims, kicked = [], asyncio.Event()

    class Servicer:
        async def Call(self, request, context):
            if request.value == "victim":
                victims.append(context)
                await kicked.wait()
            else:
                await asyncio.gather(deny(victims[0]), return_exceptions=True)
                kicked.set()
            return request

    async with serve(tmp_path, Servicer(), "asyncio", []) as cluster:
        victim = asyncio.create_task(call(cluster.leader, text="victim"))
        await until(lambda: victims)
        assert (await call(cluster.leader))["status"] == OK
        kicked.set()
        assert (await victim)["status"] == DENIED


def discard(context):
    context.abort(*DENIED)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("check", [discard, deny], ids=lambda check: check.__name__)
async def test_a_discarded_abort_in_a_shared_worker_stops_its_call(tmp_path, engine, check):
    admitted, outside = [], contextvars.copy_context()

    async def work(context):
        check(context)

    class Servicer:
        async def Call(self, request, context):
            await asyncio.create_task(work(context), context=outside)
            admitted.append(request)
            return request

    async with serve(tmp_path, Servicer(), engine, []) as cluster:
        assert (await call(cluster.leader))["status"] == DENIED
    assert not admitted


@pytest.mark.parametrize("engine", ENGINES)
async def test_an_abort_that_a_worker_never_awaits_decides_the_status(tmp_path, engine):
    outside = contextvars.copy_context()

    async def work(context):
        deny(context).close()

    class Servicer:
        async def Call(self, request, context):
            await asyncio.create_task(work(context), context=outside)
            return request

    async with serve(tmp_path, Servicer(), engine, []) as cluster:
        assert (await call(cluster.leader))["status"] == DENIED


async def test_a_timer_can_abort_an_idle_call_under_grpcio(tmp_path):
    aborts, answered = [], asyncio.Event()

    class Servicer:
        async def Call(self, request, context):
            asyncio.get_running_loop().call_soon(lambda: aborts.append(asyncio.ensure_future(deny(context))))
            await answered.wait()
            return request

    async with serve(tmp_path, Servicer(), "grpcio", []) as cluster:
        assert (await call(cluster.leader))["status"] == DENIED
        answered.set()
        with pytest.raises(grpc.aio.AbortError):
            await aborts[0]


async def awaiting(request, context):
    await deny(context)


@pytest.mark.parametrize("reject", [awaiting, lambda request, context: deny(context)], ids=["coroutine", "plain"])
async def test_an_outer_interceptor_sees_the_code_of_an_abort_that_has_raised_at_once(tmp_path, reject):
    codes = []

    def audited(method):
        async def run(request, context):
            try:
                return await method(request, context)
            finally:
                codes.append(context.code())

        return run

    async with serve(tmp_path, Inspecting(), "asyncio", [Wrap(audited), Wrap(lambda _: reject)]) as cluster:
        assert (await call(cluster.leader))["status"] == DENIED
    assert codes == [DENIED[0]]
