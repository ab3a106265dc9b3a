"""The servers: listening, and malformed requests."""

import socket
from typing import Any

import grpc
import pytest

from grpc_lite.addresses import ListenError, split_address
from grpc_lite.messages import MAX_MESSAGE_BYTES
from grpc_lite.server.engines import ENGINES, new_server
from grpc_lite.server.grpcio import GrpcioServer
from grpc_lite.server.interface import GrpcServer
from raftexample.pb.example_pb2 import AddWordRequest, GetWordsRequest
from raftexample.pb.example_pb2_grpc import ExampleStub, add_ExampleServicer_to_server
from tests.grpc_lite.echo_service import WordLengths
from tests.support.platforms import needs_loopback_range
from tests.transport.peers import listening, resolve_twofold


@pytest.fixture(params=ENGINES)
async def engine(request: pytest.FixtureRequest) -> GrpcServer:
    engine = new_server(request.param)
    add_ExampleServicer_to_server(WordLengths(), engine)
    return engine


async def test_an_added_servicer_answers_on_the_returned_port(engine):
    async with listening(engine) as address, grpc.aio.insecure_channel(address) as channel:
        assert (await ExampleStub(channel).AddWord(AddWordRequest(word="words"))).commit_index == 5
        with pytest.raises(grpc.aio.AioRpcError, match="no words"):
            await ExampleStub(channel).GetWords(GetWordsRequest())


async def test_a_malformed_request_is_an_invalid_argument(engine):
    async with listening(engine) as address, grpc.aio.insecure_channel(address) as channel:
        with pytest.raises(grpc.aio.AioRpcError, match="malformed request") as failure:
            await channel.unary_unary("/Example/AddWord", None, None)(b"\xff")
    assert failure.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_a_message_over_the_limit_is_refused(engine):
    fits = "x" * (MAX_MESSAGE_BYTES - 5)
    async with listening(engine) as address, grpc.aio.insecure_channel(address) as channel:
        assert (await ExampleStub(channel).AddWord(AddWordRequest(word=fits))).commit_index == len(fits)
        with pytest.raises(grpc.aio.AioRpcError) as failure:
            await ExampleStub(channel).AddWord(AddWordRequest(word=fits + "x"))
    assert failure.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_a_port_is_free_again_after_stop(engine):
    async with listening(engine) as address:
        pass
    async with listening(GrpcioServer(), address) as again:
        assert again == address


async def test_stop_before_start_does_nothing(engine):
    await engine.stop()


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "0.0.0.0", ""])
async def test_a_taken_port_is_refused_with_its_address(engine, host):
    async with listening(GrpcioServer()) as taken:
        address = taken.replace("localhost", host)
        with pytest.raises(ListenError, match=f"cannot listen on {address}: Address already in use"):
            await engine.start(address)


@pytest.fixture
def two_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes any host stand for both 127.0.0.1 and 127.0.0.2."""

    monkeypatch.setattr("grpc_lite.addresses.resolve", resolve_twofold)


@needs_loopback_range
@pytest.mark.usefixtures("two_addresses")
async def test_a_host_of_two_addresses_is_served_on_both(engine):
    async with listening(engine) as address:
        port = address.rpartition(":")[2]
        for host in ("127.0.0.1", "127.0.0.2"):
            async with grpc.aio.insecure_channel(f"{host}:{port}") as channel:
                assert (await ExampleStub(channel).AddWord(AddWordRequest(word="words"))).commit_index == 5


@needs_loopback_range
@pytest.mark.usefixtures("two_addresses")
@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"])
async def test_a_port_taken_on_one_address_is_refused(engine, host):
    with socket.create_server((host, 0)) as listener:
        address = f"twofold:{listener.getsockname()[1]}"
        with pytest.raises(ListenError, match=f"cannot listen on {address}: Address already in use"):
            await engine.start(address)


async def test_a_host_that_names_an_address_twice_is_served(engine, monkeypatch):
    async def twice(address: str) -> list[Any]:
        return socket.getaddrinfo("127.0.0.1", split_address(address)[1], type=socket.SOCK_STREAM) * 2

    monkeypatch.setattr("grpc_lite.addresses.resolve", twice)
    async with listening(engine):
        pass


async def test_a_port_taken_during_the_start_is_refused(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]

        async def places(address: str) -> tuple[list[str], int]:
            return ["127.0.0.1"], port

        monkeypatch.setattr("grpc_lite.server.grpcio._find_free", places)
        with pytest.raises(ListenError, match=f"cannot listen on localhost:{port}: Failed to bind"):
            await GrpcioServer().start(f"localhost:{port}")


@needs_loopback_range
@pytest.mark.parametrize("host", ["", "0.0.0.0", "[::]"])
async def test_a_wildcard_serves_every_interface(engine, host):
    async with listening(engine, f"{host}:0") as address:
        port = address.rpartition(":")[2]
        for name in ("127.0.0.1", "127.0.0.2"):
            async with grpc.aio.insecure_channel(f"{name}:{port}") as channel:
                assert (await ExampleStub(channel).AddWord(AddWordRequest(word="words"))).commit_index == 5


async def test_a_port_is_never_shared(engine):
    async with listening(engine, "127.0.0.1:0") as address:
        with socket.socket() as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            with pytest.raises(OSError, match="Address already in use"):
                other.bind(("127.0.0.1", int(address.rpartition(":")[2])))


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("localhost", "want host:port"),
        ("localhost:http", "want host:port"),
        ("localhost:65536", "want host:port"),
        ("::1:50051", "want host:port"),
        ("", "want host:port"),
        ("nowhere.invalid:50051", "cannot listen on nowhere.invalid:50051: .*(not known|name resolution)"),
        ("192.0.2.1:50051", "Cannot assign requested address"),
    ],
)
async def test_an_invalid_address_is_refused_with_the_reason(engine, address, reason):
    with pytest.raises(ListenError, match=reason):
        await engine.start(address)


async def test_a_start_that_failed_can_be_tried_again(engine):
    with pytest.raises(ListenError):
        await engine.start("192.0.2.1:0")
    async with listening(engine) as address, grpc.aio.insecure_channel(address) as channel:
        assert (await ExampleStub(channel).AddWord(AddWordRequest(word="words"))).commit_index == 5
