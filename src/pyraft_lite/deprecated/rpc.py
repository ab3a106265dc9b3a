"""The gRPC clients and servers of 0.1.0, deprecated since 0.2.0."""
# ruff: noqa: F401  Programs import the imported names, too.

import asyncio
import contextlib
import json
import random
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from functools import partial, wraps
from ipaddress import ip_address
from typing import Any

import grpc

from grpc_lite.addresses import split_address
from grpc_lite.messages import EOF
from grpc_lite.server.admission import ServiceLimits
from grpc_lite.server.engines import ENGINES
from grpc_lite.server.engines import new_server as new_engine
from grpc_lite.server.interface import CallContext, GenericHandler, HandlerRegistry, MethodHandler
from grpc_lite.server.interface import GrpcServer as ServerEngine
from grpc_lite.status import CallError, forbids_retry
from pyraft_lite.clients.backoff import Backoff
from pyraft_lite.clients.grpcio_channel import resolve_target
from pyraft_lite.clients.leader_channel import ATTEMPTS, FIRST_PAUSE, RAFT_LEADER, RETRIED, LeaderChannel
from pyraft_lite.clients.leader_stream import LeaderStream
from pyraft_lite.clients.targets import parse_target
from pyraft_lite.node.services import admin


def is_loopback(address: str) -> bool:
    """Returns whether only this machine can reach ``host:port``."""
    host, _ = split_address(address)
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def available_engines() -> tuple[str, ...]:
    """Returns the names of the servers, the default first."""
    return ENGINES


def Limit(_kind: str, most: int) -> int:
    """Returns a limit for ``ServiceLimits``, which were two objects."""
    return most


class AdminService(admin.AdminService):
    async def until_asked(self) -> None:
        """Gives clients a second to ask for the outcome of a shutdown."""
        await asyncio.sleep(1)


class Reply:
    """Answers a call, now or later. Only the first answer counts."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[Callable[[], Awaitable[Any]]] = asyncio.get_running_loop().create_future()

    def respond(self, response: Any) -> None:
        self.respond_by(partial(asyncio.sleep, 0, response))

    def respond_by(self, answer: Callable[[], Awaitable[Any]]) -> None:
        """Runs a coroutine function that returns the response or aborts the call."""
        if not self.answer.done():
            self.answer.set_result(answer)


def direct(method: Callable[[Any, Any, CallContext, Reply], None]) -> Callable[[Any, Any, CallContext], Awaitable[Any]]:
    """Makes a coroutine from a method that answers through a :class:`Reply`."""

    @wraps(method)
    async def answer(servicer: Any, request: Any, context: CallContext) -> Any:
        reply = Reply()
        method(servicer, request, context, reply)
        return await (await reply.answer)()

    return answer


class LeaderClient(LeaderChannel):
    async def call(self, method: str, request: bytes, *, timeout: float) -> bytes:
        response: bytes = await self.unary_unary(method)(request, timeout=timeout)
        return response


def channel_options(health_service: str | None = None) -> list[tuple[str, Any]]:
    """Returns options for a channel of grpcio that sends calls only to nodes on which this health service is
    SERVING."""
    options: list[tuple[str, Any]] = [
        ("grpc.enable_http_proxy", 0),
        ("grpc.default_authority", "raft"),
        ("grpc.initial_reconnect_backoff_ms", 50),
        ("grpc.min_reconnect_backoff_ms", 1000),
        ("grpc.max_reconnect_backoff_ms", 1000),
    ]
    if health_service is not None:
        # Of grpcio's policies only round_robin respects the health.
        config = {"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": health_service}}
        options.append(("grpc.service_config", json.dumps(config)))
    return options


def grpc_target(target: str) -> str:
    """Returns all nodes of a target in the syntax of grpcio. It resolves several names at once, and blocks meanwhile.

    Raises:
        ValueError: The target is malformed, or none of its names can be resolved.
    """
    return resolve_target(parse_target(target))


async def call_leader(method: Any, request: Any, *, timeout: float, attempts: int = ATTEMPTS) -> Any:
    """Calls a method on a channel with :func:`channel_options`, and repeats the call if the leader changes.

    Raises:
        grpc.aio.AioRpcError: The last attempt failed.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    backoff = Backoff(FIRST_PAUSE)
    attempts = max(attempts, 1)
    for attempt in range(1, attempts + 1):
        pause = backoff.after()
        try:
            return await method(request, timeout=deadline - clock(), wait_for_ready=True)
        except grpc.aio.AioRpcError as error:
            is_final = error.code() not in RETRIED or forbids_retry(error)
            if is_final or attempt == attempts or clock() + pause >= deadline:
                raise
        await asyncio.sleep(pause)
    raise AssertionError


async def stream_to_leader(
    method: Any, requests: AsyncIterable[Any], *, timeout: float, window: int = 16
) -> AsyncGenerator[tuple[Any, Any], None]:
    """Sends requests as :class:`LeaderStream` does, by a method on a channel with :func:`channel_options`. Yields each
    with its response.

    Args:
        method: Answers each request with one response, in order.
        requests: Reading pauses while ``window`` requests have no response.
        timeout: Seconds for each response, after the one before.
        window: See ``requests``.

    Raises:
        TimeoutError: There was no response in time.
        grpc.aio.AioRpcError: The stream ended with a status that another attempt does not change.
    """
    sent: asyncio.Queue[tuple[Any, asyncio.Future[Any]] | None] = asyncio.Queue()
    room = asyncio.Semaphore(window)

    async def send_all(stream: LeaderStream[Any, Any]) -> None:
        try:
            await room.acquire()
            async for request in requests:
                response = stream.send(request)
                # The first error is raised. Otherwise asyncio would log the others.
                response.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
                sent.put_nowait((request, response))
                await room.acquire()  # Before the next request is read.
        finally:
            sent.put_nowait(None)

    is_status_hidden = asyncio.Event()
    begin = partial(_GrpcioCall, method, is_status_hidden)
    async with LeaderStream[Any, Any](_AnyChannel(), begin) as stream:  # type: ignore[arg-type]
        sending = asyncio.create_task(send_all(stream))
        try:
            while (pair := await sent.get()) is not None:
                request, future = pair
                async with asyncio.timeout(timeout):
                    response = await future
                room.release()
                yield request, response
            await sending
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)


class _AnyChannel:
    """A channel whose calls wait for the leader by themselves."""

    async def wait_ready(self) -> None: ...


class _GrpcioCall:
    """A call of grpcio for a :class:`LeaderStream`.

    grpcio hides the status of a stream that ends during a write. Then the next one waits for the first response before
    it sends a second request.
    """

    def __init__(self, method: Any, is_status_hidden: asyncio.Event, _: None) -> None:
        self._call = method(None, wait_for_ready=True)
        self._is_status_hidden = is_status_hidden
        self._responses = aiter(self._call)
        self._may_write = asyncio.Event()
        self._may_write.set()
        self.cancel = self._call.cancel

    async def write(self, request: Any) -> None:
        await self._may_write.wait()
        if self._is_status_hidden.is_set():
            self._may_write.clear()
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # Its reader gets the status.
            await self._call.write(request)

    async def read(self) -> Any:
        try:
            response = await anext(self._responses, EOF)
        except grpc.aio.AioRpcError as error:
            code, details = error.code(), error.details() or ""
            self._is_status_hidden.clear()
            if code is grpc.StatusCode.INTERNAL and details == "Internal error from Core":
                self._is_status_hidden.set()
                code = grpc.StatusCode.UNAVAILABLE
            raise CallError(code, details) from error
        self._is_status_hidden.clear()
        self._may_write.set()
        return response
