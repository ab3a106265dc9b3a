"""After a long stall, the server drops the unread requests of clients that have hung up."""

import asyncio
import time

import grpc
import pytest

from grpc_lite.client.connection import GrpcConnection
from grpc_lite.server import stalls
from grpc_lite.server.server import AsyncioServer
from tests.support.platforms import needs_linux
from tests.support.timing import until
from tests.transport.peers import listening


@needs_linux("POLLRDHUP")
@pytest.mark.parametrize(
    ("is_long", "hangs_up", "runs"), [(True, True, False), (True, False, True), (False, True, True)]
)
async def test_an_unread_request_runs_unless_its_client_has_hung_up_in_a_long_stall(
    monkeypatch, is_long, hangs_up, runs
):
    monkeypatch.setattr(stalls, "LONG_STALL", 1.0 if is_long else 1000.0)
    received = []

    async def note(request, context):
        received.append(request)
        return request

    server = AsyncioServer()
    methods = {"Note": grpc.unary_unary_rpc_method_handler(note)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Notes", methods)])
    async with listening(server) as address:
        with GrpcConnection(address) as connection:
            await connection.unary_unary("/Notes/Note")(b"before")
            connection.call("/Notes/Note", lambda _: None, lambda *_: None).send(b"unread", last=True)
            if hangs_up:
                connection.close()
            else:
                connection.flush()
            time.sleep(1.2)  # noqa: ASYNC251
            await until(lambda: b"unread" in received or not server.connections.all)
            await asyncio.sleep(0)
    assert received == ([b"before", b"unread"] if runs else [b"before"])
