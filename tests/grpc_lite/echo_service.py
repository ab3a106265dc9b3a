"""The service that gRPC's interoperability tests need, with plain bytes as messages."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc

from grpc_lite.server.interface import CallContext, GrpcServer
from raftexample.pb.example_pb2 import (
    AddWordRequest,
    AddWordResponse,
    AddWordsRequest,
    AddWordsResponse,
    GetWordsRequest,
    GetWordsResponse,
)
from raftexample.pb.example_pb2_grpc import ExampleServicer
from tests.transport.peers import listening

"""Metadata that the service returns in headers and trailers."""


class EchoService:
    """The servicer, which records the end of its calls.

    Attributes:
        started: Set when a call to Sleep has begun.
        ended: How a call to Sleep ended.
        written: Number of messages of Flood that the engine has accepted.
    """

    def __init__(self) -> None:
        self.started = asyncio.Event()
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.release = asyncio.Event()
        self.written = 0
        self.seen: list[tuple[str, str | bytes]] = []
        self.time_remaining: float | None = None

    # -- one request, one response --

    async def echo(self, request: bytes, context: CallContext) -> bytes:
        self.seen = list(context.invocation_metadata() or ())
        self.time_remaining = context.time_remaining()
        return request

    async def status(self, request: bytes, context: CallContext) -> bytes:
        code, _, details = request.decode().partition(" ")
        context.set_code(grpc.StatusCode[code])
        context.set_details(details)
        return b"a response"

    async def abort(self, request: bytes, context: CallContext) -> bytes:
        code, _, details = request.decode().partition(" ")
        await context.abort(grpc.StatusCode[code], details)

    async def swallow(self, request: bytes, context: CallContext) -> bytes:
        try:
            await context.abort(grpc.StatusCode.NOT_FOUND, "gone")
        except grpc.aio.AbortError:
            return b"a response"

    async def fail(self, request: bytes, context: CallContext) -> bytes:
        raise ValueError("wrong: " + request.decode())

    def unimplemented(self, request: bytes, context: CallContext) -> bytes:
        """Answers like generated code for a method that the servicer lacks."""
        context.set_code(grpc.StatusCode.UNIMPLEMENTED)
        context.set_details("Method not implemented!")
        raise NotImplementedError("Method not implemented!")

    async def sleep(self, request: bytes, context: CallContext) -> bytes:
        self.started.set()
        try:
            await self.release.wait()
        except asyncio.CancelledError:
            self.ended.set_result("cancelled")
            raise
        self.ended.set_result("released")
        return request

    async def ignore_cancellation(self, request: bytes, context: CallContext) -> bytes:
        self.started.set()
        while not self.release.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await self.release.wait()
        self.ended.set_result("released")
        return request

    # -- streams --

    async def collect(self, requests: AsyncIterator[bytes], context: CallContext) -> bytes:
        return b"%d" % sum([len(each) async for each in requests])

    async def send(self, request: bytes, context: CallContext) -> AsyncIterator[bytes]:
        for size in request.split():
            yield bytes(int(size)) if size.isdigit() else size

    async def write(self, request: bytes, context: CallContext) -> None:
        for size in request.split():
            await context.write(bytes(int(size)))

    async def chat(self, requests: AsyncIterator[bytes], context: CallContext) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def read_and_write(self, _: AsyncIterator[bytes], context: CallContext) -> None:
        while (request := await context.read()) is not grpc.aio.EOF:  # type: ignore[attr-defined]
            await context.write(request)

    async def status_after(self, requests: AsyncIterator[bytes], context: CallContext) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request
            await context.abort(grpc.StatusCode.DATA_LOSS, "after one")

    async def chat_status(self, _: AsyncIterator[bytes], context: CallContext) -> None:
        while (request := await context.read()) is not grpc.aio.EOF:  # type: ignore[attr-defined]
            await self.status(request, context)

    async def sleep_between(self, requests: AsyncIterator[bytes], context: CallContext) -> AsyncIterator[bytes]:
        self.started.set()
        try:
            async for request in requests:
                yield request
                await asyncio.Event().wait()
        finally:
            if not self.ended.done():
                self.ended.set_result("cancelled")

    async def flood(self, request: bytes, context: CallContext) -> AsyncIterator[bytes]:
        for _ in range(int(request)):
            yield bytes(1 << 20)
            self.written += 1

    async def ignore(self, requests: AsyncIterator[bytes], context: CallContext) -> bytes:
        await self.release.wait()
        return b""


def add_echo_service(service: EchoService, engine: GrpcServer) -> None:
    """Adds the servicer to a server, in place of generated code."""
    unary_unary, stream_stream = grpc.unary_unary_rpc_method_handler, grpc.stream_stream_rpc_method_handler
    handlers = {
        **{
            name: unary_unary(getattr(service, name.lower()))
            for name in ("Echo", "Status", "Abort", "Swallow", "Fail", "Unimplemented", "Sleep")
        },
        "IgnoreCancellation": unary_unary(service.ignore_cancellation),
        "Collect": grpc.stream_unary_rpc_method_handler(service.collect),
        "Ignore": grpc.stream_unary_rpc_method_handler(service.ignore),
        "Send": grpc.unary_stream_rpc_method_handler(service.send),
        "Write": grpc.unary_stream_rpc_method_handler(service.write),
        "Flood": grpc.unary_stream_rpc_method_handler(service.flood),
        "Chat": stream_stream(service.chat),
        "ReadAndWrite": stream_stream(service.read_and_write),
        "ChatStatus": stream_stream(service.chat_status),
        "StatusAfter": stream_stream(service.status_after),
        "SleepBetween": stream_stream(service.sleep_between),
    }
    engine.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Echo", handlers),))
    engine.add_registered_method_handlers("test.Echo", handlers)


@asynccontextmanager
async def echoing(engine: GrpcServer) -> AsyncIterator[tuple[EchoService, str]]:
    """Serves EchoService; yields it and the address."""
    service = EchoService()
    add_echo_service(service, engine)
    async with listening(engine) as address:
        yield service, address


class WordLengths(ExampleServicer):
    """Answers with the length of each word."""

    async def AddWord(self, request: AddWordRequest, context: CallContext) -> AddWordResponse:
        return AddWordResponse(commit_index=len(request.word))

    async def AddWords(
        self, request_iterator: AsyncIterator[AddWordsRequest], context: CallContext
    ) -> AsyncIterator[AddWordsResponse]:
        async for request in request_iterator:
            yield AddWordsResponse(commit_indexes=map(len, request.words))

    async def GetWords(self, request: GetWordsRequest, context: CallContext) -> GetWordsResponse:
        await context.abort(grpc.StatusCode.NOT_FOUND, "no words")
