"""How the server counts finished calls."""

import asyncio

import grpc
import pytest

from grpc_lite.metadata import encode_timeout, parse_timeout
from grpc_lite.server import methods
from grpc_lite.server.observing import reported_status
from grpc_lite.server.server import AsyncioServer
from pyraft_lite.node.calls.interceptor import Interceptor
from pyraft_lite.program.security import PLAINTEXT
from tests.node.scripted_raft import ScriptedRaft
from tests.support.timing import WAIT_TIMEOUT, until
from tests.transport.peers import listening


async def echo(request, context):
    return request


ECHO = grpc.unary_unary_rpc_method_handler(echo)


class CatchAll(grpc.ServiceRpcHandler):
    def service_name(self):
        return "S"

    def service(self, details):
        return ECHO


async def test_only_the_paths_of_a_catch_all_handler_are_bounded(monkeypatch):
    monkeypatch.setattr(methods, "MAX_UNREGISTERED", 2)
    server, group = AsyncioServer(), Interceptor(ScriptedRaft(), PLAINTEXT)
    table = grpc.method_handlers_generic_handler("S", dict.fromkeys("ABC", ECHO))
    group.add_generic_rpc_handlers([table, CatchAll()])
    server.add_generic_rpc_handlers([group])
    async with listening(server) as address, grpc.aio.insecure_channel(address) as channel:
        for name in "A123451BC":
            assert await channel.unary_unary(f"/S/{name}")(b"x") == b"x"
    counts = {path.removeprefix("/S/"): count for path, _, count in server.outcomes()}
    assert counts == {"A": 1, "B": 1, "C": 1, "1": 2, "2": 1, "other": 3}
    assert len(server._methods) == 5


@pytest.mark.parametrize(("expires", "expected"), [(False, "CANCELLED"), (True, "DEADLINE_EXCEEDED")])
async def test_a_cancellation_at_the_deadline_counts_as_an_expiry(expires, expected):
    async def wait(request, context):
        if expires:
            context.deadline -= context.time_remaining() - 0.01  # The server's own check keeps the later one.
        call.cancel()
        await asyncio.Future()

    server = AsyncioServer()
    server.add_registered_method_handlers("S", {"Wait": grpc.unary_unary_rpc_method_handler(wait)})
    async with listening(server) as address, grpc.aio.insecure_channel(address) as channel:
        call = channel.unary_unary("/S/Wait")(b"", timeout=WAIT_TIMEOUT)
        await until(lambda: [*server.outcomes()])
    assert [*server.outcomes()] == [("/S/Wait", expected, 1)]


@pytest.mark.parametrize(
    ("status", "remaining", "seconds", "expected"),
    [
        ("OK", 0.001, 1, "OK"),
        ("OK", 0, 1, "DEADLINE_EXCEEDED"),
        ("CANCELLED", 0.1, 30, "DEADLINE_EXCEEDED"),
        ("CANCELLED", 0.2, 1, "CANCELLED"),
        ("CANCELLED", 0.03, 0.001, "CANCELLED"),
    ],
)
def test_the_reported_status_is_that_of_the_client(status, remaining, seconds, expected):
    assert reported_status(status, remaining, seconds) == expected


@pytest.mark.parametrize("timeout", [0.101, 1.01, 2.01, 10.1, 125])
def test_a_timeout_that_our_client_has_rounded_up_counts_as_an_expiry(timeout):
    remaining = parse_timeout(encode_timeout(timeout)) - timeout
    assert reported_status("CANCELLED", remaining, timeout) == "DEADLINE_EXCEEDED"
