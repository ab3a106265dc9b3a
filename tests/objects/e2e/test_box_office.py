"""A web application with nodes inside, on real servers: kill -9 and SIGTERM under load lose no booking."""

import asyncio
import json
import os
import signal
import sys
from pathlib import Path
from unittest.mock import patch

import aiohttp
import pytest

from pyraft_lite.testing.processes import free_ports
from tests.docs.walk_through import ROOT
from tests.support import forks

pytestmark = pytest.mark.timeout(180)


class Servers:
    """Three uvicorn processes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ports = free_ports(3)
        self.nodes = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.processes = {}

    def start(self, number: int) -> None:
        own = {"NODE": self.nodes[number], "NODES": ",".join(self.nodes), "DATA": str(self.directory / str(number))}
        command = [
            sys.executable,
            "-m",
            "uvicorn",
            "examples.classes.box_office:app",
            "--port",
            str(self.ports[number]),
        ]
        with (self.directory / f"{number}.log").open("ab") as log, patch.dict(os.environ, own):
            self.processes[number] = forks.start(command, log, ROOT)

    async def stop(self, number: int, how: signal.Signals) -> None:
        self.processes[number].send_signal(how)
        await asyncio.to_thread(self.processes[number].wait, 30)


async def book(session: aiohttp.ClientSession, ports: list[int], seat: int) -> None:
    """Books a seat on any server, as a load balancer would."""
    while True:
        for port in ports:
            try:
                async with session.put(f"http://127.0.0.1:{port}/seats/{seat}?name=Ada") as response:
                    if response.status == 200:
                        return
            except aiohttp.ClientError:
                pass
        await asyncio.sleep(0.1)


async def watch(session: aiohttp.ClientSession, port: int, seats: int) -> None:
    """Returns when a page has shown so many seats."""
    async with session.ws_connect(f"http://127.0.0.1:{port}/seats") as socket:
        async for message in socket:
            if len(json.loads(message.data)) == seats:
                return


async def test_servers_with_nodes_inside_lose_no_booking(tmp_path: Path) -> None:
    servers = Servers(tmp_path)
    try:
        for number in range(3):
            servers.start(number)
        async with aiohttp.ClientSession() as session:
            await book(session, servers.ports, 0)
            page = asyncio.create_task(watch(session, servers.ports[2], 41))
            for first, number, how in ((1, 0, signal.SIGKILL), (21, 1, signal.SIGTERM)):
                bookings = [asyncio.create_task(book(session, servers.ports, first + each)) for each in range(20)]
                await bookings[0]
                await servers.stop(number, how)
                await asyncio.gather(*bookings)
                servers.start(number)
                await book(session, [servers.ports[number]], 0)
            await page
            idle = await session.ws_connect(f"http://127.0.0.1:{servers.ports[1]}/seats")
            await idle.receive()
            async with session.get(f"http://127.0.0.1:{servers.ports[0]}/seats") as response:
                assert sorted(map(int, await response.json())) == [*range(41)]
            await servers.stop(1, signal.SIGTERM)  # Though a page waits for changes.
    finally:
        for process in servers.processes.values():
            process.kill()
            process.wait()
