"""After a long stall, the server drops the unread requests of clients that have hung up."""

import asyncio
import socket
import time

import grpc
import pytest

from grpc_lite.addresses import split_address
from grpc_lite.client.connection import request_headers
from grpc_lite.http2.client_rules import ClientConnection
from grpc_lite.messages import frame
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
        with socket.create_connection(split_address(address)) as client:
            await until(lambda: server.connections.all)
            http2 = ClientConnection()
            http2.open(None, request_headers(address, False, "/Notes/Note")).send_data(frame(b"unread"), ended=True)
            client.sendall(http2.data_to_send())
            if hangs_up:
                client.shutdown(socket.SHUT_WR)
            time.sleep(1.2)  # noqa: ASYNC251
            await until(lambda: received or not server.connections.all)
            await asyncio.sleep(0)
    assert received == ([b"unread"] if runs else [])
