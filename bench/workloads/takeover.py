"""The pause of a single node whose host is killed, until a different worker serves calls.

As a program, with an address and a directory, this is one of the workers.
"""

import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from bench.programs.counter import START_TIMEOUT, Counter, answer_requests, calls_of
from bench.report.results import Measurement
from bench.workloads.classes import CounterCluster
from pyraft_lite import command
from pyraft_lite.testing.processes import LocalNode

SIZES = 0, 200_000
CALLERS, KILL_AFTER, SECONDS = 2, 0.5, 1.0


@dataclass
class Booking:
    seat: int
    name: str


@dataclass
class Hall(Counter):
    bookings: dict[int, Booking] = field(default_factory=dict)

    @command
    def fill(self, count: int) -> None:
        self.bookings = {seat: Booking(seat, f"guest {seat}") for seat in range(count)}


class Workers(CounterCluster):
    """Three workers that share the address and the directory of the first."""

    programs = (("host", "threads"), ("caller", "threads"), ("idle", "threads"))

    def command(self, node: LocalNode) -> list[str]:
        data = str(self.directory / "data")
        return [sys.executable, "-m", "bench.workloads.takeover", self.nodes["host"].address, data]

    def form(self) -> None:
        for name in self.nodes:
            self.launch(name)
            self.receive(name)


def takeover(system: type[Workers], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Kills the host while threads of a different worker add to a counter. The state is in a snapshot."""
    for size in SIZES:
        (home := directory / str(size)).mkdir()
        with system(home) as workers:
            workers.form()
            with Hall.connect(workers.nodes["host"].address, timeout=START_TIMEOUT) as hall:
                hall.fill(size)
            workers.operate("host", "Snapshot")
            workers.send("caller", "failover", CALLERS, SECONDS)
            workers.receive("caller")
            time.sleep(KILL_AFTER)
            workers.kill("host")
            yield f"{size:,} objects", workers.receive("caller")


if __name__ == "__main__":
    address, data = sys.argv[1:]
    with Hall.node(address, data=data, peers=address, timeout=START_TIMEOUT) as proxy:
        answer_requests(calls_of(proxy), TimeoutError)
