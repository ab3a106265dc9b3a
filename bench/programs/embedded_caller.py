"""The program that :mod:`bench.workloads.embedded` measures: a client or, with an address and a directory, a worker.

    python -m bench.programs.embedded_caller blocking|asynchronous PEERS [ADDRESS DIRECTORY]

For each line ``[method, seconds]`` on stdin, it calls that method repeatedly, and prints the median latency in seconds.
"""

import asyncio
import inspect
import json
import sys
from dataclasses import dataclass, field
from statistics import median
from time import perf_counter
from typing import Any

from bench.programs.counter import START_TIMEOUT, answer
from pyraft_lite import Replicated, command, query

# With --base, this runs on the sources of other commits, which may lack the argument.
CACHE = {"cache": True} if "cache" in inspect.signature(query).parameters else {}


@dataclass
class Flags(Replicated):
    rows: dict[str, int] = field(default_factory=dict)

    @command
    def set(self, key: str) -> None:
        self.rows[key] = self.log.index

    @query
    def get(self, key: str) -> int | None:
        return self.rows.get(key)

    @query(local=True, **CACHE)
    def get_local(self, key: str) -> int | None:
        return self.rows.get(key)


def run_blocking(connection: Any) -> None:
    """Answers requests with blocking calls, until stdin is closed."""
    with connection as flags:
        answer("ready")
        for line in sys.stdin:
            name, seconds = json.loads(line)
            call, latencies, deadline = getattr(flags, name), [], perf_counter() + seconds
            while (start := perf_counter()) < deadline or not latencies:
                call("theme")
                latencies.append(perf_counter() - start)
            answer(median(latencies))


async def run_asynchronous(connection: Any) -> None:
    """Answers requests with awaited calls, until stdin is closed."""
    async with connection as flags:
        answer("ready")
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, seconds = json.loads(line)
            call, latencies, deadline = getattr(flags, name), [], perf_counter() + seconds
            while (start := perf_counter()) < deadline or not latencies:
                await call("theme")
                latencies.append(perf_counter() - start)
            answer(median(latencies))


def main(style: str, peers: str, address: str = "", data: str = "") -> None:
    """Runs a client or a worker."""
    if address:
        connection = Flags.node(address, data=data, peers=peers, timeout=START_TIMEOUT)
    else:
        connection = Flags.connect(peers, timeout=START_TIMEOUT)
    if style == "blocking":
        run_blocking(connection)
    else:
        asyncio.run(run_asynchronous(connection))


if __name__ == "__main__":
    main(*sys.argv[1:])
