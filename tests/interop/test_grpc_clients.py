"""Official gRPC clients in other languages, while they keep many calls in flight."""

import asyncio
import itertools
import json
import os
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest

from grpc_lite.server import server
from grpc_lite.server.interface import CallContext
from tests.interop.mixed_cluster import ROOT
from tests.support.certificates import Authority
from tests.transport.peers import listening

BUILD = ROOT / "build" / "interop"
CLIENTS = {"go": [BUILD / "bin" / "callers"], "node": ["node", BUILD / "node" / "callers.js"]}
OK, RESOURCE_EXHAUSTED, INTERNAL = 0, 8, 13


class Client:
    """A running client.

    Attributes:
        connections: How many connections it has made.
    """

    def __init__(self) -> None:
        self.connections = 0
        self.process: Process

    async def call(self, size: int) -> int:
        """Makes a call with this many bytes of metadata; returns its status code."""
        assert self.process.stdin
        self.process.stdin.write(b"%d\n" % size)
        return int(await self._read_line())

    async def stop(self) -> dict[str, int]:
        """Returns how many of the other calls ended with each status code."""
        assert self.process.stdin
        self.process.stdin.close()
        counts: dict[str, int] = json.loads(await self._read_line())
        return counts

    async def _read_line(self) -> bytes:
        assert self.process.stdout
        return await self.process.stdout.readline()


@asynccontextmanager
async def calling(name: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Client]:
    """Runs a client of a server with TLS."""
    client, calls = Client(), itertools.count()

    class Counted(server.AcceptedConnection):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            client.connections += 1
            super().connection_made(transport)

    async def echo(request: bytes, context: CallContext) -> bytes:
        if next(calls) % 100 == 0:
            await asyncio.sleep(0.3)  # Some calls take longer than the shortest connections.
        return request

    monkeypatch.setattr(server, "AcceptedConnection", Counted)
    authority = Authority(directory)
    engine = server.AsyncioServer(tls=authority.tls("localhost"))
    engine.add_registered_method_handlers("test.Echo", {"Echo": grpc.unary_unary_rpc_method_handler(echo)})
    environment = os.environ | authority.variables("client")
    async with listening(engine) as address:
        client.process = await asyncio.create_subprocess_exec(
            *CLIENTS[name], address, stdin=PIPE, stdout=PIPE, env=environment
        )
        try:
            yield client
        finally:
            if client.process.returncode is None:
                client.process.kill()
            await client.process.wait()


@pytest.mark.parametrize(("name", "refusal"), [("go", INTERNAL), ("node", RESOURCE_EXHAUSTED)])
async def test_too_much_metadata_fails_one_call_alone(
    name: str, refusal: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with calling(name, tmp_path, monkeypatch) as client:
        codes = [await client.call(size) for size in (20_000, 60_000, 70_000, 200_000, 20_000)]
        assert codes == [OK, OK, refusal, refusal, OK]
        assert list(await client.stop()) == [str(OK)]
        assert client.connections == 1


@pytest.mark.parametrize("name", CLIENTS)
async def test_old_connections_end_without_a_failed_call(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(server, "MAX_TLS_AGE", 0.1)
    async with calling(name, tmp_path, monkeypatch) as client:
        while client.connections < 30:
            assert await client.call(0) == OK
        assert list(await client.stop()) == [str(OK)]
