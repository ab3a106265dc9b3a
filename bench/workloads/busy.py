"""Slow work of a replicated class, which must cause no election (G20)."""

import asyncio
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import ROOT
from pyraft_lite import Replicated, command, query
from pyraft_lite.pb.raft_status_pb2 import NodeRequest, NodeResponse
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import LocalClusterError, LocalNode

SLOW = 5.0
RECORDS = 75_000
"""So many take almost 4 MB."""

WAITERS, WAITER_TIME = 1000, 0.01
CLIENTS = 500
TIMEOUT = 120.0


@dataclass
class Item:
    sku: str
    count: int
    price: float


def compute(seconds: float) -> None:
    """Runs Python code, which competes with the event loop for the GIL."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sum(each * each for each in range(200))


@dataclass
class Shop(Replicated):
    harmless_calls = ("time.monotonic in compute",)

    done: list[int] = field(default_factory=list)

    @command
    def recount(self, seconds: float) -> None:
        compute(seconds)

    @query
    def report(self, seconds: float) -> None:
        compute(seconds)

    @command
    def echo(self, items: list[Item]) -> list[Item]:
        return items

    @command
    def finish(self, job: int) -> None:
        self.done.append(job)

    @query
    def is_done(self, job: int) -> bool:
        compute(WAITER_TIME if self.done else 0)  # Quick until all waiters have arrived.
        return job in self.done


class ServedCluster(LocalCluster):
    title = "serve"

    def __init__(self, directory: Path) -> None:
        super().__init__(Shop, directory)

    def status(self, name: str) -> NodeResponse:
        return self.ask(name, "/RaftStatus/Node", NodeRequest(), NodeResponse, TIMEOUT)

    def term(self) -> int:
        return max(self.status(name).term for name in self.nodes)


class EmbeddedCluster(ServedCluster):
    """Its nodes run on threads of programs, with the interpreter's default settings."""

    title = "embedded"

    def command(self, node: LocalNode) -> list[str]:
        program = f"import sys; sys.path.append({str(ROOT)!r}); from {__name__} import embed; embed(*sys.argv[1:])"
        return [sys.executable, "-c", program, node.address, str(self.directory / node.name)]


def embed(address: str, data: str, _flag: str = "", join: str = "") -> None:
    """Runs a node until the process is killed. ``LocalCluster`` passes ``--join`` to all nodes but the first."""
    with Shop.node(address, data=data, join=join):
        signal.pause()


async def timed(call: Awaitable[object]) -> float:
    """Returns the seconds that a call takes."""
    began = time.perf_counter()
    await call
    return time.perf_counter() - began


async def large_call(shop: Shop, nodes: str) -> float:
    """Sends small records, and gets them back."""
    return await timed(shop.echo([Item(f"sku {number}", number, 1.5) for number in range(RECORDS)]))


async def many_clients(shop: Shop, nodes: str) -> float:
    """Each client has its own connection, and sends a call while the query runs."""
    async with AsyncExitStack() as connections:
        clients = [await connections.enter_async_context(Shop.connect(nodes, TIMEOUT)) for _ in range(CLIENTS)]
        await asyncio.gather(*(each.recount(0) for each in clients))
        slow = asyncio.create_task(timed(shop.report(SLOW)))
        await asyncio.sleep(1)
        await asyncio.gather(*(each.recount(0) for each in clients))
        return await slow


async def waiters(shop: Shop, nodes: str) -> float:
    """Returns the time of the slowest write while the waiters' queries run."""
    waits = [asyncio.create_task(shop.wait(Shop.is_done, job)) for job in range(WAITERS)]
    await asyncio.sleep(SLOW)
    writes = []
    for job in range(WAITERS - 10, WAITERS):
        writes.append(await timed(shop.finish(job)))
        await asyncio.sleep(0.3)
    await asyncio.wait_for(waits[-1], TIMEOUT)
    for each in waits:
        each.cancel()
    await asyncio.wait(waits)
    return max(writes)


CASES: dict[str, Callable[[Shop, str], Awaitable[float]]] = {
    "a command of 5 s": lambda shop, _: timed(shop.recount(SLOW)),
    "a query of 5 s": lambda shop, _: timed(shop.report(SLOW)),
    "a query of 5 s, with 500 clients": many_clients,
    "an argument and a result of 4 MB": large_call,
    "a write, with 1,000 waiters on a query of 10 ms": waiters,
}


def busy(system: type[ServedCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures each case, and how long the leader takes to report its status meanwhile. Fails on an election."""

    async def measure(case: Callable[[Shop, str], Awaitable[float]]) -> dict[str, float]:
        leader, probes = cluster.leader(), []
        async with Shop.connect(cluster.addresses, TIMEOUT) as shop:
            await shop.recount(0)
            running = asyncio.ensure_future(case(shop, cluster.addresses))
            while not (await asyncio.wait([running], timeout=0.1))[0]:
                probes.append(await asyncio.to_thread(probe, leader))
        return {"seconds": running.result(), "slowest status, ms": 1000 * max(probes, default=0)}

    def probe(name: str) -> float:
        began = time.perf_counter()
        cluster.status(name)
        return time.perf_counter() - began

    with system(directory) as cluster:
        for name, case in CASES.items():
            term = cluster.term()
            metrics = asyncio.run(measure(case))
            cluster.wait_for(lambda: not any(cluster.status(x).HasField("busy") for x in cluster.nodes), "no call runs")
            if cluster.term() != term:
                raise LocalClusterError(f"the term rose from {term} to {cluster.term()} during {name}")
            yield name, metrics
