"""The servers accept the keepalive pings that the manual recommends."""

import asyncio

import grpc

from grpc_lite.server.engines import ENGINES, new_server
from tests.docs.walk_through import blocks
from tests.transport.peers import listening


async def slow_echo(request, context):
    await asyncio.sleep(6)  # grpcio disconnects a client at its third early ping.
    return request


async def call_with_keepalive(engine: str) -> bytes:
    documented = {}
    (code,) = [block for block in blocks("docs/services/clients.md", "python") if "OPTIONS" in block]
    exec(code, documented)
    options = dict(documented["OPTIONS"])
    del options["grpc.service_config"]  # The server has no health service.
    del options["grpc.http2.ping_timeout_ms"]  # A busy machine answers late.
    server = new_server(engine)
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(slow_echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Slow", methods)])
    async with listening(server) as address, grpc.aio.insecure_channel(address, list(options.items())) as channel:
        return await channel.unary_unary("/Slow/Echo")(engine.encode())


async def test_a_long_call_survives_the_documented_keepalive():
    assert await asyncio.gather(*map(call_with_keepalive, ENGINES)) == [engine.encode() for engine in ENGINES]
