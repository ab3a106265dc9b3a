"""Servicers and interceptors as people write them for ``grpc.aio``. The text of a request names what a method does."""

import asyncio
import contextlib
import contextvars

import grpc
from google.protobuf.any_pb2 import Any
from google.protobuf.wrappers_pb2 import StringValue
from google.rpc import code_pb2, status_pb2
from grpc import StatusCode
from grpc_interceptor import AsyncServerInterceptor
from grpc_interceptor.exceptions import NotFound
from grpc_status import rpc_status

USER = contextvars.ContextVar("user", default="nobody")
PAIRS = (("note", "one"), ("note", "two"), ("blob-bin", b"\x00\xff"))


def rich_status():
    detail = Any()
    detail.Pack(StringValue(value="the shelf is empty"))
    return status_pb2.Status(code=code_pb2.NOT_FOUND, message="épuisé: 100 %", details=[detail])


class Acts:
    """What a method does once it runs on the leader."""

    async def succeed(context):
        pass

    async def set_trailers(context):
        context.set_trailing_metadata(PAIRS)

    async def clear_trailers(context):
        context.set_trailing_metadata(())

    async def set_status(context):
        context.set_code(StatusCode.ALREADY_EXISTS)
        context.set_details("taken")

    async def succeed_with_details(context):
        context.set_details("fine")

    async def abort(context):
        await context.abort(StatusCode.UNAVAILABLE, "try later", PAIRS)

    async def abort_after_details(context):
        context.set_details("set before")
        await context.abort(StatusCode.ABORTED)

    async def abort_richly(context):
        await context.abort_with_status(rpc_status.to_status(rich_status()))

    async def abort_twice(context):
        try:
            await context.abort(StatusCode.NOT_FOUND, "first")
        except Exception:
            await context.abort(StatusCode.INTERNAL, "second")

    async def ignore_abort(context):
        with contextlib.suppress(grpc.aio.AbortError):
            await context.abort(StatusCode.PERMISSION_DENIED, "no")

    async def crash(context):
        raise KeyError("missing")

    async def crash_with_code(context):
        context.set_code(StatusCode.DATA_LOSS)
        raise KeyError("missing")

    async def raise_for_interceptor(context):
        raise NotFound("gone")


ACTS = [name for name in vars(Acts) if not name.startswith("_")]


class Generators:
    """Edits the request and the context before it needs the leader, and reports all that it sees there."""

    def __init__(self, raft=None):
        self.raft = raft
        self.seen = asyncio.Queue()

    async def act(self, request, context):
        name = request.value.strip("+")
        request.value = f"edited {request.value}"
        metadata = [(each.key, each.value) for each in context.invocation_metadata() if each.key != "raft-forwarded"]
        if ("headers", "method") in metadata:
            await context.send_initial_metadata(PAIRS)
        context.set_trailing_metadata((*context.trailing_metadata(), ("early", "yes")))
        if self.raft is not None:
            await self.raft.read_index()
        seen = {
            "request": request.value,
            "metadata": sorted(metadata, key=lambda pair: pair[0]),
            "user": USER.get(),
            "peer": (context.peer().rpartition(":")[0], context.peer_identities(), context.peer_identity_key()),
            "auth": context.auth_context(),
            "has deadline": context.time_remaining() is not None,
            "before": (context.code(), context.details(), context.done(), context.cancelled()),
        }
        context.add_done_callback(lambda done: self.seen.put_nowait(seen | {"done": done.done()}))
        try:
            await getattr(Acts, name)(context)
        finally:
            seen["after"] = context.code(), context.details(), context.trailing_metadata(), context.done()
        return request

    async def Call(self, request, context):
        return await self.act(request, context)

    async def Collect(self, requests, context):
        first, second = [request async for request in requests]
        assert first.value.strip("+") == second.value.strip("+")
        return await self.act(second, context)

    async def List(self, request, context):
        yield await self.act(request, context)
        yield StringValue(value="last")

    async def Chat(self, requests, context):
        yield await self.Collect(requests, context)
        await context.abort(StatusCode.OUT_OF_RANGE, "after a response")


class ReadersAndWriters(Generators):
    async def Collect(self, requests, context):
        received = [await context.read() for _ in range(3)]
        assert received[2] is grpc.aio.EOF
        return await self.act(received[1], context)

    async def List(self, request, context):
        await context.write(await self.act(request, context))

    async def Chat(self, requests, context):
        await context.write(await self.Collect(requests, context))


class Token(grpc.aio.ServerInterceptor):
    """Rejects calls of every kind with a unary handler."""

    async def intercept_service(self, continuation, details):
        async def reject(request, context):
            await context.abort(StatusCode.UNAUTHENTICATED, f"no token for {details.method}")

        def reject_without_async(request, context):
            context.abort(StatusCode.UNAUTHENTICATED, "expired")
            return b""

        async def cached(request, context):
            return StringValue(value="cached").SerializeToString()

        token = dict(details.invocation_metadata)["token"]
        handlers = {"bad": reject, "expired": reject_without_async, "cached": cached}
        if token in handlers:
            return grpc.unary_unary_rpc_method_handler(handlers[token])
        if token == "hidden":
            return None
        USER.set(token)
        return await continuation(details)


class Editor(AsyncServerInterceptor):
    """Changes every part of a call, and reads the first request of a stream before the method starts."""

    async def intercept(self, method, request, context, method_name):
        if ("headers", "interceptor") in context.invocation_metadata():
            await context.send_initial_metadata((("editor", method_name),))
        if isinstance(request, StringValue):
            request.value += "+"
        else:
            request = self.edit_requests(await anext(request), request)
        outcome = method(request, context)
        if hasattr(outcome, "__aiter__"):
            return (self.edit(response, context) async for response in outcome)
        return self.edit(await outcome, context)

    async def edit_requests(self, first, rest):
        yield first
        async for request in rest:
            yield StringValue(value=request.value + "+")

    def edit(self, response, context):
        if not context.done():
            context.set_trailing_metadata((*context.trailing_metadata(), ("edits", "1")))
        response.value += "!"
        return response
