"""The server grpcio has one limit for the metadata of a request."""

import grpc
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import new_server
from grpc_lite.status import CallError
from tests.grpc_lite.echo_service import echoing


async def test_grpcio_accepts_all_calls_below_16_kib_and_none_above() -> None:
    async with echoing(new_server("grpcio")) as (_, address), Channel(address) as channel:
        echo = channel.unary_unary("/test.Echo/Echo")
        for _ in range(20):
            assert await echo(b"hello", metadata=[("token", "x" * 15_500)]) == b"hello"
            with pytest.raises(CallError) as caught:
                await echo(b"hello", metadata=[("token", "x" * 16_500)])
            assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
