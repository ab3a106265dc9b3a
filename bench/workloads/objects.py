"""The waits of clients while the nodes of a replicated class store a large state."""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.processes import memory_mib
from pyraft_lite import Replicated, command
from pyraft_lite.testing import LocalCluster

RECORDS = 1_000_000
AT_ONCE = 1000
"""Records that a command adds."""

WRITES_PER_SECOND = 200
SNAPSHOTS = 3


@dataclass
class Record:
    text: str
    owner: str
    changes: int = 0


@dataclass
class Records(Replicated):
    records: dict[int, Record] = field(default_factory=dict)

    @command
    def fill(self, start: int, count: int) -> None:
        for number in range(start, start + count):
            self.records[number] = Record(f"record {number}", f"owner {number % 1000}")

    @command
    def change(self, number: int) -> int:
        self.records[number].changes += 1
        return self.records[number].changes


class ObjectCluster(LocalCluster):
    title = "Replicated"

    def __init__(self, directory: Path) -> None:
        super().__init__(Records, directory)


def records(system: type[ObjectCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures changes of a large state at a fixed rate, while each node takes snapshots."""

    async def change_at_a_fixed_rate(ended: asyncio.Event) -> list[float]:
        waits: list[float] = []

        async def change(number: int) -> None:
            began = time.perf_counter()
            await client.change(number)
            waits.append(time.perf_counter() - began)

        async with asyncio.TaskGroup() as calls:
            began = time.perf_counter()
            while not ended.is_set():
                calls.create_task(change(len(waits)))
                due = began + len(waits) / WRITES_PER_SECOND
                await asyncio.sleep(max(due - time.perf_counter(), 1 / WRITES_PER_SECOND))
        return waits

    async def measure() -> dict[str, float]:
        nonlocal client
        async with Records.connect(cluster.addresses, timeout=60) as client:
            for start in range(0, RECORDS, AT_ONCE):
                await client.fill(start, AT_ONCE)
            memory = max(memory_mib(node, "VmRSS") for node in cluster.nodes.values())
            ended = asyncio.Event()
            changing = asyncio.create_task(change_at_a_fixed_rate(ended))
            for _ in range(SNAPSHOTS):
                for name in cluster.nodes:
                    await asyncio.to_thread(cluster.operate, name, "Snapshot")
                await asyncio.sleep(seconds)
            ended.set()
            waits = sorted(await changing)
            peak = max(memory_mib(node, "VmHWM") for node in cluster.nodes.values())
        lost = sum(node.log.read_text().count("stepping down") for node in cluster.nodes.values())
        return {
            "p99 ms": 1000 * waits[len(waits) * 99 // 100],
            "longest wait ms": 1000 * waits[-1],
            "lost leaderships": lost,
            "memory MiB": memory,
            "peak / memory": peak / memory,
        }

    client: Records
    with system(directory) as cluster:
        yield f"{RECORDS:,} records", asyncio.run(measure())
