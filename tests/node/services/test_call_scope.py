"""Aborts without ``await`` among interceptors. ``tests/parity/test_methods.py`` has those of methods."""

import inspect
from contextlib import suppress

import grpc
import pytest
from opentelemetry.instrumentation.grpc import aio_server_interceptor

from grpc_lite.server.engines import ENGINES
from tests.parity.methods import DENIED, OK
from tests.parity.servers import NAME, Stub, call, register, two_nodes
from tests.support.timing import until


class Wrap(grpc.aio.ServerInterceptor):
    def __init__(self, decorate):
        self._decorate = decorate

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)
        return handler._replace(unary_unary=self._decorate(handler.unary_unary))


class WithUser(dict):
    def __init__(self, context):
        super().__init__(user="ada")
        self.context = context

    def __getattr__(self, name):
        return getattr(self.context, name)


class WithAbort(WithUser):
    async def abort(self, *arguments):
        await self.context.abort(*arguments)


def passing(kind):
    def decorate(method):
        assert inspect.iscoroutinefunction(method)

        async def run(request, context):
            return await method(request, kind(context))

        return run

    return Wrap(decorate)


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


def serve(tmp_path, servicer, engine, interceptors=()):
    def add(node):
        node.add_service(NAME, servicer, register, forward=Stub, interceptors=interceptors)

    return two_nodes(tmp_path, add, grpc_engine=engine)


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
