"""gRPC's interoperability test cases, and further guarantees to servicers and clients, on every engine.

The cases are those of grpc's doc/interop-test-descriptions.md that need neither TLS nor a cloud.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import grpc
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES, new_server
from grpc_lite.status import CallError
from tests.grpc_lite.echo_service import EchoService, echoing
from tests.support.sizes import size
from tests.support.timing import growing_timeouts

OK = grpc.StatusCode.OK
COMPRESSIONS = [grpc.Compression.NoCompression, grpc.Compression.Deflate, grpc.Compression.Gzip]


class Client:
    """Calls of EchoService."""

    def __init__(self, address: str, channel: Any, service: EchoService) -> None:
        self.address = address
        self.channel = channel  # grpcio's or ours
        self.service = service

    def skip_our_channel(self, reason: str) -> None:
        if isinstance(self.channel, Channel):
            pytest.skip(reason)

    def unary(self, name: str, request: bytes = b"", **options: Any) -> Any:
        return self.channel.unary_unary(f"/test.Echo/{name}")(request, **options)

    def upload(self, name: str, requests: Iterable[bytes] | None = None, **options: Any) -> Any:
        return self.channel.stream_unary(f"/test.Echo/{name}")(requests, **options)

    def download(self, name: str, request: bytes, **options: Any) -> Any:
        return self.channel.unary_stream(f"/test.Echo/{name}")(request, **options)

    def chat(self, name: str = "Chat", requests: Iterable[bytes] | None = None, **options: Any) -> Any:
        return self.channel.stream_stream(f"/test.Echo/{name}")(requests, **options)


@pytest.fixture(params=itertools.product(ENGINES, ["grpcio's channel", "our channel"]), ids=" and ".join)
async def client(request: pytest.FixtureRequest) -> AsyncIterator[Client]:
    engine, channel_of = request.param
    new_channel = Channel if channel_of == "our channel" else grpc.aio.insecure_channel
    async with echoing(new_server(engine)) as (service, address), new_channel(address) as channel:
        yield Client(address, channel, service)


async def responses_of(call: Any) -> list[bytes]:
    """All responses of a call, whether it has one or a stream of them."""
    return [response async for response in call] if hasattr(call, "__aiter__") else [await call]


async def collect(call: Any, responses: list[bytes]) -> None:
    """Appends the responses of a stream to a list, which keeps them if the call fails."""
    while (response := await call.read()) is not grpc.aio.EOF:
        responses.append(response)


async def failure(call: Any) -> tuple[grpc.StatusCode, str]:
    """The status that a call ends with; an error."""
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await responses_of(call)
    return failed.value.code(), failed.value.details() or ""


# -- the interoperability cases ---------------------------------------------------------------------------------------


async def test_empty_unary(client):
    assert await client.unary("Echo") == b""


async def test_large_unary(client):
    large = bytes(range(256)) * 1228
    assert await client.unary("Echo", large) == large


async def test_client_streaming(client):
    sizes = (27182, 8, 1828, 45904)
    assert await client.upload("Collect", map(bytes, sizes)) == b"74922"


@pytest.mark.parametrize("name", ["Send", "Write"])
async def test_server_streaming(client, name):
    sizes = [31415, 9, 2653, 58979]
    call = client.download(name, b" ".join(b"%d" % size for size in sizes))
    assert [len(response) async for response in call] == sizes


@pytest.mark.parametrize("name", ["Chat", "ReadAndWrite"])
async def test_ping_pong(client, name):
    call = client.chat(name)
    for length in (27182, 8, 1828, 45904):
        await call.write(bytes(length))
        assert len(await call.read()) == length
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF  # type: ignore[attr-defined]
    assert await call.code() is OK


@pytest.mark.parametrize("name", ["Chat", "ReadAndWrite"])
async def test_empty_stream(client, name):
    assert [response async for response in client.chat(name, [])] == []
    assert await client.upload("Collect", []) == b"0"
    assert [response async for response in client.download("Send", b"")] == []


@pytest.mark.parametrize("compression", COMPRESSIONS)
async def test_client_compressed_unary(client, compression):
    client.skip_our_channel("does not compress requests")
    large = b"compressible" * 20_000
    assert await client.unary("Echo", large, compression=compression) == large


@pytest.mark.parametrize("compression", COMPRESSIONS)
async def test_client_compressed_streaming(client, compression):
    client.skip_our_channel("does not compress requests")
    parts = [b"a" * 27182, b"", b"b" * 45904]
    assert await client.upload("Collect", parts, compression=compression) == b"73086"


async def test_cancel_after_begin(client):
    call = client.chat("SleepBetween")
    await client.service.started.wait()
    call.cancel()
    assert await call.code() is grpc.StatusCode.CANCELLED
    assert await client.service.ended == "cancelled"


async def test_cancel_after_first_response(client):
    call = client.chat("SleepBetween")
    await call.write(b"one")
    assert await call.read() == b"one"
    call.cancel()
    assert await call.code() is grpc.StatusCode.CANCELLED
    assert await client.service.ended == "cancelled"


async def test_cancelled_unary(client):
    call = client.unary("Sleep")
    await client.service.started.wait()
    call.cancel()
    assert await client.service.ended == "cancelled"


async def test_timeout_on_sleeping_server(client):
    for timeout in growing_timeouts(0.05):
        call, responses = client.chat("SleepBetween", [b"one"], timeout=timeout), []
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await collect(call, responses)
        assert failed.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        if responses:
            break
    assert responses == [b"one"]
    assert await client.service.ended == "cancelled"


async def test_timeout_of_a_unary_call(client):
    for timeout in growing_timeouts(0.05):
        assert (await failure(client.unary("Sleep", timeout=timeout)))[0] is grpc.StatusCode.DEADLINE_EXCEEDED
        if client.service.started.is_set():
            break
    assert await client.service.ended == "cancelled"


async def test_status_code_and_message(client):
    expected = (grpc.StatusCode.UNKNOWN, "test status message")
    assert await failure(client.unary("Status", b"UNKNOWN test status message")) == expected
    assert await failure(client.unary("Abort", b"UNKNOWN test status message")) == expected

    assert await failure(client.chat("ChatStatus", [b"UNKNOWN test status message"])) == expected


async def test_a_status_may_follow_responses(client):
    call = client.chat("StatusAfter")
    await call.write(b"one")
    assert await call.read() == b"one"
    assert await failure(call.read()) == (grpc.StatusCode.DATA_LOSS, "after one")


@pytest.mark.parametrize("method", ["Status", "Abort"])
async def test_special_status_message(client, method):
    for message in ("\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n", "100 %", "%41", ""):
        expected = (grpc.StatusCode.INVALID_ARGUMENT, message)
        assert await failure(client.unary(method, f"INVALID_ARGUMENT {message}".encode())) == expected


async def test_every_status_arrives(client):
    for code in grpc.StatusCode:
        if code is not OK:
            assert await failure(client.unary("Abort", code.name.encode())) == (code, "")


@pytest.mark.parametrize("method", ["/test.Echo/Nothing", "/test.Nothing/Echo", "/nothing", "/test.Echo/Echo/"])
async def test_unimplemented_method_and_service(client, method):
    expected = (grpc.StatusCode.UNIMPLEMENTED, "Method not found!")
    assert await failure(client.channel.unary_unary(method)(b"")) == expected
    assert await failure(client.channel.unary_stream(method)(b"")) == expected


async def test_rpc_soak(client):
    large = bytes(range(256)) * 1228
    for _ in range(size(5, 30)):
        assert await client.unary("Echo", large) == large


async def test_channel_soak(client):
    for _ in range(30):
        async with grpc.aio.insecure_channel(client.address, (("grpc.use_local_subchannel_pool", 1),)) as channel:
            assert await channel.unary_unary("/test.Echo/Echo", None, None)(b"another") == b"another"


async def test_many_calls_at_a_time(client):
    requests = [b"%d" % number for number in range(size(150, 500))]
    assert await asyncio.gather(*(client.unary("Echo", request) for request in requests)) == requests


# -- what servicers rely on -------------------------------------------------------------------------------------------


async def test_abort_wins_over_what_a_servicer_does_then(client):
    assert await failure(client.unary("Swallow")) == (grpc.StatusCode.NOT_FOUND, "gone")


async def test_an_exception_is_unknown(client):
    expected = (grpc.StatusCode.UNKNOWN, "Unexpected <class 'ValueError'>: wrong: é")
    assert await failure(client.unary("Fail", "é".encode())) == expected


async def test_a_method_that_the_servicer_lacks_is_unimplemented(client):
    expected = "Unexpected <class 'NotImplementedError'>: Method not implemented!"
    assert await failure(client.unary("Unimplemented")) == (grpc.StatusCode.UNIMPLEMENTED, expected)


async def test_metadata_arrives(client):
    text = (("name", "value"), ("name", "again"), ("empty", ""), ("spaces", " around "))
    sent = (*text, ("bytes-bin", bytes(range(256))), ("empty-bin", b""))
    await client.unary("Echo", metadata=sent)
    assert tuple(pair for pair in client.service.seen if pair[0] != "user-agent") == sent


async def test_time_remaining_is_that_of_the_client(client):
    await client.unary("Echo")
    assert client.service.time_remaining is None
    await client.unary("Echo", timeout=100)
    assert client.service.time_remaining is not None
    assert 0 < round(client.service.time_remaining, 3) <= 101


async def test_a_lost_client_cancels_its_calls(client):
    call = asyncio.ensure_future(client.unary("Sleep"))
    await client.service.started.wait()
    await client.channel.close()
    assert await client.service.ended == "cancelled"
    with pytest.raises((asyncio.CancelledError, CallError)):
        await call


async def test_a_client_may_name_several_nodes_as_the_authority(client):
    """grpc-go does so for a target such as ``multi:///a:1,b:2``, and grpcio for ``ipv4:…,…``."""
    options = (("grpc.default_authority", "127.0.0.1:1,127.0.0.1:2"), ("grpc.use_local_subchannel_pool", 1))
    async with grpc.aio.insecure_channel(client.address, options) as channel:
        assert await channel.unary_unary("/test.Echo/Echo", None, None)(b"several") == b"several"


# -- flow control -----------------------------------------------------------------------------------------------------


async def still(value: Callable[[], int]) -> int:
    """What ``value()`` is once it no longer changes."""
    last = -1
    while last != (last := value()):  # noqa: ASYNC110 (nothing tells that nothing happens)
        await asyncio.sleep(0.3)
    return last


async def test_a_client_that_does_not_read_stops_the_servicer(client):
    call = client.download("Flood", b"200")
    written = await still(lambda: client.service.written)
    assert written < 100
    for _ in range(size(written + 5, 200)):  # Reading resumes the servicer.
        assert len(await call.read()) == 1 << 20
    call.cancel()


async def test_a_servicer_that_does_not_read_stops_the_client(client):
    call = client.upload("Ignore")
    written = 0

    async def write() -> None:
        nonlocal written
        for _ in range(200):
            await call.write(bytes(1 << 20))
            written += 1

    writing = asyncio.create_task(write())
    assert await still(lambda: written) < 100
    # Others on the same connection go on.
    assert await client.unary("Echo", bytes(1 << 20)) == bytes(1 << 20)
    writing.cancel()
    call.cancel()
