"""A caller sees the same through ``Channel`` and ``LeaderChannel`` as through a channel of grpcio, the oracle."""

import asyncio
import copy
import pickle
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import grpc
import pytest
from google.rpc import error_details_pb2, status_pb2
from grpc import ChannelConnectivity, StatusCode
from grpc_status import rpc_status

from grpc_lite.client.channel import Channel
from pyraft_lite import LeaderChannel
from pyraft_lite.testing.processes import free_ports

WAIT_TIMEOUT = 20
KINDS = UNARY, DOWNLOAD, UPLOAD, CHAT = "unary_unary", "unary_stream", "stream_unary", "stream_stream"
PAIRS = (("id", "one"), ("id", "two"), ("raw-bin", b"\x00\xff,"), ("empty", ""), ("grpc-own", "shown"))
MANUAL = Path(__file__).parents[2] / "docs/reference/grpcio.md"

RICH = status_pb2.Status(code=StatusCode.NOT_FOUND.value[0], message="no such café")
RICH.details.add().Pack(error_details_pb2.ErrorInfo(reason="GONE"))

every_kind = pytest.mark.parametrize("kind", KINDS)


class Service:
    """Has one method of each kind. The words of the first request tell the method what to do."""

    def __init__(self):
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.holding, self.released, self.cancelled = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @asynccontextmanager
    async def running(self):
        server = grpc.aio.server()
        methods = {kind: getattr(grpc, f"{kind}_rpc_method_handler")(getattr(self, kind)) for kind in KINDS}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Test", methods)])
        server.add_insecure_port(self.address)
        await server.start()
        try:
            yield self
        finally:
            await server.stop(None)

    async def unary_unary(self, request, context):
        for word in request.split():
            await self._obey(word, context)
        metadata = [tuple(each) for each in context.invocation_metadata() if each[0] != "user-agent"]
        return repr((request, metadata, context.time_remaining() is None)).encode()

    async def unary_stream(self, request, context):
        await context.write(await self.unary_unary(request, context))

    async def stream_unary(self, requests, context):
        return await self.unary_unary(await context.read(), context)

    async def stream_stream(self, requests, context):
        await self.unary_stream(await context.read(), context)

    async def _obey(self, word, context):
        match word:
            case b"headers":
                await context.send_initial_metadata(PAIRS)
            case b"trailers":
                context.set_trailing_metadata(PAIRS[::-1])
            case b"write":
                await context.write(b"early")
            case b"fail":
                await context.abort(StatusCode.ABORTED, "100% über")
            case b"rich":
                await context.abort_with_status(rpc_status.to_status(RICH))
            case b"hold":
                self.holding.set()
                try:
                    await self.released.wait()
                except asyncio.CancelledError:
                    self.cancelled.set()
                    raise


def oracle(address):
    options = [("grpc.enable_http_proxy", 0), ("grpc.initial_reconnect_backoff_ms", 100)]
    return grpc.aio.insecure_channel(address, [*options, ("grpc.use_local_subchannel_pool", 1)])


async def compare(scenario, *, is_running=True):
    """Plays a scenario on each channel, which is not entered, and returns the common result."""
    seen = []
    for make in (oracle, Channel, LeaderChannel):
        service = Service()
        async with AsyncExitStack() as stack, asyncio.timeout(WAIT_TIMEOUT):
            if is_running:
                await stack.enter_async_context(service.running())
            channel = make(service.address)
            stack.push_async_callback(channel.close)
            seen.append(await scenario(channel, service))
        assert seen[-1] == seen[0], make.__name__
    return seen[0]


def start(channel, kind, request=b"", **keywords):
    method = getattr(channel, kind)(f"/Test/{kind}", request_serializer=None, response_deserializer=None)
    if kind in (UPLOAD, CHAT):
        return method(request_iterator=iter([request]), **keywords)
    return method(request=request, **keywords)


async def responses(call, kind):
    return [await call] if kind in (UNARY, UPLOAD) else [each async for each in call]


def describe(error):
    metadata = error.initial_metadata(), error.trailing_metadata()
    return error.code(), error.details(), metadata, rpc_status.from_call(error), type(error.debug_error_string())


async def observe(call, kind):
    """Returns everything that the caller can learn about a call."""
    seen = {"before": (call.done(), call.cancelled(), call.time_remaining() is None, isinstance(call, grpc.aio.Call))}
    try:
        seen["responses"] = await responses(call, kind)
    except grpc.aio.AioRpcError as error:
        copies = pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)
        seen["errors"] = [describe(each) for each in (error, *copies)]
    for name in ("initial_metadata", "trailing_metadata", "code", "details"):
        value = await getattr(call, name)()
        seen[name] = type(value), value
    seen["rich"] = await rpc_status.aio.from_call(call)
    seen["after"] = call.done(), call.cancel(), call.cancelled(), type(await call.debug_error_string())
    return seen


@every_kind
@pytest.mark.parametrize("words", [b"", b"headers hold trailers", b"trailers fail", b"headers hold fail", b"rich"])
async def test_outcomes_are_equal(kind, words):
    async def scenario(channel, service):
        call = start(channel, kind, words)
        if b"hold" in words and kind in (DOWNLOAD, CHAT):
            await call.initial_metadata()  # grpcio can lose a stream's headers if the status arrives with them.
        service.released.set()
        return await observe(call, kind)

    seen = await compare(scenario)
    assert seen["rich"] == (RICH if words == b"rich" else None)


@every_kind
@pytest.mark.parametrize(
    "keywords",
    [
        dict.fromkeys(["timeout", "metadata", "credentials", "wait_for_ready", "compression"]),
        {"metadata": PAIRS, "wait_for_ready": True, "timeout": WAIT_TIMEOUT},
        {"metadata": grpc.aio.Metadata(*PAIRS), "wait_for_ready": False, "compression": grpc.Compression.Gzip},
    ],
)
async def test_keywords_have_the_same_effect(kind, keywords):
    assert "responses" in await compare(lambda channel, _: observe(start(channel, kind, **keywords), kind))


@every_kind
async def test_call_credentials_are_rejected(kind):
    async with Service().running() as service:
        for make in (Channel, LeaderChannel):
            async with make(service.address) as channel:
                with pytest.raises(grpc.aio.UsageError, match="as metadata"):
                    await start(channel, kind, credentials=grpc.access_token_call_credentials("token"))


@every_kind
async def test_a_deadline_expires(kind):
    async def scenario(channel, _):
        await channel.channel_ready()
        return await start(channel, kind, b"hold", timeout=0.05).code()

    assert await compare(scenario) is StatusCode.DEADLINE_EXCEEDED


@every_kind
async def test_cancel_reaches_the_server_and_the_callbacks(kind):
    async def scenario(channel, service):
        call, finished = start(channel, kind, b"hold"), asyncio.Queue()
        call.add_done_callback(finished.put_nowait)
        await service.holding.wait()
        seen = call.cancel(), call.cancel(), call.cancelled(), call.done()
        assert await finished.get() is call
        call.add_done_callback(finished.put_nowait)
        assert finished.get_nowait() is call
        await service.cancelled.wait()
        return seen, await call.code(), await call.initial_metadata(), await call.trailing_metadata()

    await compare(scenario)


@every_kind
@pytest.mark.parametrize("has_callback", [False, True])
async def test_a_cancelled_task_leaves_no_call_open(kind, has_callback):
    async def scenario(channel, service):
        def new_call():
            call = start(channel, kind, b"hold")
            if has_callback:
                call.add_done_callback(lambda _: None)
            return call

        async def read():
            return await new_call() if kind in (UNARY, UPLOAD) else await anext(aiter(new_call()))

        task = asyncio.create_task(read())
        await service.holding.wait()
        task.cancel()
        await service.cancelled.wait()

    await compare(scenario)


@pytest.mark.parametrize("kind", [DOWNLOAD, UPLOAD, CHAT])
async def test_headers_arrive_before_the_status(kind):
    async def scenario(channel, _):
        call = start(channel, kind, b"headers hold")
        await call.wait_for_connection()
        return await call.initial_metadata(), call.done()

    await compare(scenario)


async def test_a_unary_call_has_one_result_for_all_tasks():
    async def scenario(channel, _):
        call = channel.unary_unary("/Test/unary_unary", None, bytearray)(b"trailers")
        trailers, first, second = await asyncio.gather(call.trailing_metadata(), call, responses(call, UNARY))
        return trailers, first is second[0] is await call

    await compare(scenario)


async def test_writing_after_done_writing_fails():
    async def scenario(channel, _):
        call = channel.stream_stream("/Test/stream_stream")()
        await call.write(b"hold")
        await call.done_writing()
        await call.done_writing()
        with pytest.raises(asyncio.InvalidStateError):
            await call.write(b"")

    await compare(scenario)


@every_kind
async def test_wait_for_ready_decides_whether_a_call_waits_for_the_server(kind):
    async def scenario(channel, service):
        failed = await start(channel, kind, wait_for_ready=False).code()
        waiting = asyncio.create_task(responses(start(channel, kind, wait_for_ready=True), kind))
        expired = await start(channel, kind, wait_for_ready=True, timeout=0.05).code()
        async with service.running():
            return failed, expired, await waiting

    await compare(scenario, is_running=False)


async def test_the_state_follows_the_server():
    async def scenario(channel, service):
        async def until(wanted):
            while (state := channel.get_state()) is not wanted:
                await channel.wait_for_state_change(state)

        seen = channel.get_state(), channel.get_state(try_to_connect=True)
        await until(ChannelConnectivity.TRANSIENT_FAILURE)
        async with service.running():
            await until(ChannelConnectivity.READY)
        await channel.wait_for_state_change(ChannelConnectivity.READY)
        await channel.close()
        with pytest.raises(grpc.aio.UsageError):
            await channel.wait_for_state_change(ChannelConnectivity.SHUTDOWN)
        return seen, channel.get_state()

    await compare(scenario, is_running=False)


@pytest.mark.parametrize("grace", [None, 0.01, WAIT_TIMEOUT])
async def test_close_cancels_calls_after_the_grace_period(grace):
    async def scenario(channel, service):
        call = start(channel, UNARY, b"hold")
        code = asyncio.create_task(call.code())
        await service.holding.wait()
        if grace == WAIT_TIMEOUT:
            asyncio.get_running_loop().call_later(0.05, service.released.set)
        await channel.close(grace)
        return await code is StatusCode.OK, call.cancelled()

    await compare(scenario)


@every_kind
async def test_every_public_method_is_offered_or_documented(kind):
    differences = MANUAL.read_text().partition("## Clients")[2]
    names = {}

    async def scenario(channel, _):
        call = start(channel, kind)
        await responses(call, kind)
        missing = set()
        for role, subject in (("channel", channel), ("call", call)):
            public = names.setdefault(role, [name for name in dir(subject) if not name.startswith("_")])
            missing |= {f"{role}.{name}" for name in public if not hasattr(subject, name)}
        return {name for name in missing if f"`{name}` is missing" not in differences}

    await compare(scenario)
