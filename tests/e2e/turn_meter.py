"""Counts the work of a node's event loop in lines of Python, which do not depend on the speed of the machine."""

import asyncio
import sys
from pathlib import Path

from grpc_lite.server.server import AsyncioServer

INTERVAL = 0.005
"""Seconds between two reports. A turn of the event loop that takes longer delays the report, and counts in full."""


def install(file: str) -> None:
    """Makes the node of this process append to a file how many lines its event loop has run since the last report."""
    start, output, lines = AsyncioServer.start, Path(file).open("a", buffering=1), 0  # noqa: SIM115

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    def report():
        nonlocal lines
        output.write(f"{lines}\n")
        lines = 0
        asyncio.get_running_loop().call_later(INTERVAL, report)

    async def start_counting(server, address):
        port = await start(server, address)
        sys.settrace(count)
        report()
        return port

    AsyncioServer.start = start_counting
