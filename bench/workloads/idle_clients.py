"""Many idle clients: what they cost writes, and how soon they find the next leader."""

import asyncio
import multiprocessing
import resource
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from grpc_lite.client import connection
from pyraft_lite import LeaderChannel, Load, LoadResult, run_process
from raftexample.pb.example_pb2 import AddWordRequest
from raftexample.pb.example_pb2_grpc import ExampleStub

IDLE = 5000
BUSY = 64
AT_ONCE = 50
"""Idle clients that connect at a time."""

TURNS = 2
SECONDS_BEFORE = 1.0
SECONDS_AFTER = 4.0
"""Duration of the calls before and after the loss of the leader."""

_spawn = multiprocessing.get_context("spawn")


def idle_clients(system: type[BenchCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures the writes of busy clients with and without idle ones, by turns; then kills the leader."""
    with system(directory) as cluster:
        cluster.form()
        _write(cluster.target, seconds)  # Warms up.
        for turn in range(TURNS):
            yield "no idle clients", {"writes/s": _write(cluster.target, seconds).per_second}
            with _started(_stay_idle, cluster.target, IDLE) as idle:
                idle.recv()
                yield f"{IDLE:,} idle clients", {"writes/s": _write(cluster.target, seconds).per_second}
                if turn < TURNS - 1:
                    continue
                with _started(_report_writes, cluster.target, SECONDS_BEFORE + SECONDS_AFTER) as busy:
                    busy.recv()
                    time.sleep(SECONDS_BEFORE)
                    leader = cluster.leader()
                    killed_at = time.time()
                    cluster.kill(leader)
                    idle.send(cluster.nodes[leader].address)
                    first, last = idle.recv()
                    result = busy.recv()
                yield (
                    "leader killed",
                    {
                        "ms until a client finds the next": 1000 * (first - killed_at),
                        "ms until all do": 1000 * (last - killed_at),
                        "ms without a write": 1000 * result.longest_gap[0],
                        "failed writes": result.errors,
                    },
                )


@contextmanager
def _started(work: Callable[..., None], *arguments: object) -> Iterator[Connection]:
    """Runs a function in another process, with a connection to it."""
    here, there = _spawn.Pipe()
    process = _spawn.Process(target=work, args=(there, *arguments))
    process.start()
    there.close()
    try:
        yield here
    finally:
        process.terminate()  # Thousands of clients take long to close.
        process.join()


def _write(target: str, seconds: float) -> LoadResult:
    with _started(_report_writes, target, seconds) as busy:
        busy.recv()
        result: LoadResult = busy.recv()
        return result


def _report_writes(parent: Connection, target: str, seconds: float) -> None:
    """Writes with busy clients. Reports when they are connected, and the result."""

    async def write() -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(LeaderChannel(target)) for _ in range(BUSY)]
            await asyncio.gather(*(client.wait_ready() for client in clients))
            stubs = [ExampleStub(client) for client in clients]
            request = AddWordRequest(word="word")
            parent.send(None)
            load = Load(
                lambda items: stubs[items[0] % BUSY].AddWord(request), timeout=10, callers=BUSY, duration=seconds
            )
            parent.send(await load.run())

    run_process(write())


def _stay_idle(parent: Connection, target: str, count: int) -> None:
    """Opens idle clients, and reports that. Then receives the address of a killed leader, and reports when the first
    and the last client had found another one."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    connection.CONNECT_TIMEOUT = connection.PROBE_INTERVAL = 10.0  # An event loop with so many clients may lag.
    leaders = [("", 0.0)] * count

    async def stay_idle() -> None:
        async with AsyncExitStack() as stack:
            for start in range(0, count, AT_ONCE):
                clients = [LeaderChannel(target, leader_changed=record(each)) for each in range(start, start + AT_ONCE)]
                for client in clients:
                    await stack.enter_async_context(client)
                await asyncio.gather(*(client.wait_ready() for client in clients))
            parent.send(None)
            killed = await asyncio.to_thread(parent.recv)
            while any(address in ("", killed) for address, _ in leaders):  # noqa: ASYNC110 - costs less CPU.
                await asyncio.sleep(0.01)
            found = [moment for _, moment in leaders]
            parent.send((min(found), max(found)))
            await asyncio.Event().wait()

    def record(client: int) -> Callable[[str], None]:
        def leader_changed(address: str) -> None:
            leaders[client] = address, time.time()

        return leader_changed

    run_process(stay_idle())
