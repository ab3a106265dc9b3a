"""gRPC's interoperability test cases, with grpc-go as the client, on every engine."""

import asyncio
import json
from asyncio.subprocess import PIPE

import pytest

from grpc_lite.http2.server_rules import BANDWIDTH_PING, ServerConnection
from grpc_lite.server.engines import ENGINES, new_server
from tests.grpc_lite.echo_service import echoing
from tests.interop.mixed_cluster import ROOT
from tests.interop.proxy import Proxy

PROGRAM = ROOT / "build" / "interop" / "bin" / "cases"


async def run(address: str, *names: str) -> dict[str, str]:
    """The error of each case; empty if there is none."""
    process = await asyncio.create_subprocess_exec(PROGRAM, "--server", address, *names, stdout=PIPE)
    printed, _ = await process.communicate()
    outcomes = [json.loads(line) for line in printed.splitlines()]
    errors = {outcome["case"]: outcome["error"] for outcome in outcomes}
    assert process.returncode == any(errors.values())
    return errors


@pytest.mark.parametrize("name", ENGINES)
async def test_every_case_goes_well(name: str) -> None:
    async with echoing(new_server(name)) as (_, address):
        errors = await run(address)
    assert len(errors) == 19
    assert not any(errors.values()), errors


@pytest.mark.parametrize("name", ENGINES)
async def test_a_cancelled_call_ends_on_the_server(name: str) -> None:
    async with echoing(new_server(name)) as (service, address):
        assert await run(address, "cancel_after_first_response") == {"cancel_after_first_response": ""}
        assert await service.ended == "cancelled"


async def test_the_server_recognizes_the_bandwidth_ping(monkeypatch) -> None:
    pings, receive = [], ServerConnection._ping_received
    monkeypatch.setattr(
        ServerConnection, "_ping_received", lambda self, ping: (pings.append(ping), receive(self, ping))
    )
    async with echoing(new_server("asyncio")) as (_, address):
        assert await run(address, "large_unary") == {"large_unary": ""}
    assert BANDWIDTH_PING in pings


async def test_the_window_of_a_large_download_grows_on_a_slow_link(monkeypatch) -> None:
    """grpc-go enlarges its window of 64 KiB only when its bandwidth PINGs are answered."""
    windows, receive = [], ServerConnection._settings_received

    def note_window(connection, payload):
        receive(connection, payload)
        windows.append(connection._initial_window)

    monkeypatch.setattr(ServerConnection, "_settings_received", note_window)
    async with echoing(new_server("asyncio")) as (_, address):
        with Proxy(address, latency=0.025) as link:
            assert await run(link.address, "large_download") == {"large_download": ""}
    assert max(windows) > 512 * 1024, windows
