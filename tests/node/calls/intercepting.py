"""Interceptors that wrap a handler or replace its context, and two nodes that run them."""

import inspect

import grpc

from tests.parity.servers import NAME, Stub, register, two_nodes


class Wrap(grpc.aio.ServerInterceptor):
    def __init__(self, decorate):
        self._decorate = decorate

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)
        return handler._replace(unary_unary=self._decorate(handler.unary_unary))


def passing(kind):
    def decorate(method):
        assert inspect.iscoroutinefunction(method)

        async def run(request, context):
            return await method(request, kind(context))

        return run

    return Wrap(decorate)


def serve(tmp_path, servicer, engine, interceptors=(), **options):
    def add(node):
        node.add_service(NAME, servicer, register, forward=Stub, interceptors=interceptors)

    return two_nodes(tmp_path, add, grpc_engine=engine, **options)
