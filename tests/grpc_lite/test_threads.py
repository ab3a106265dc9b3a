"""Event loops on several threads of one process, as of a node and of clients inside a program."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from grpc_lite.client.channel import Channel
from grpc_lite.server.server import AsyncioServer
from tests.grpc_lite.echo_service import echoing


async def are_echoed(payload):
    async with echoing(AsyncioServer()) as (_, address), Channel(address) as channel:
        echo = channel.unary_unary("/test.Echo/Echo")
        return all([await echo(payload, timeout=30) == payload for _ in range(400)])


def test_threads_do_not_mix_what_they_receive():
    payloads = [bytes([number]) * 50_000 for number in range(3)]
    with ThreadPoolExecutor(3) as pool:
        assert all(pool.map(lambda payload: asyncio.run(are_echoed(payload)), payloads))
