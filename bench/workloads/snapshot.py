"""The transfer of a large state to a backup, and to a new node."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import NODES, BenchCluster
from bench.systems.load import finish, start_load
from bench.systems.processes import memory_mib
from pyraft_lite.testing.processes import LocalNode

SIZE = 2**30
NEW = "nodeD"
WRITES_PER_SECOND = 200
SECONDS = 15.0
"""Duration of the writes; a transfer should end before them."""

TRAILING_LOGS = ("--trailing_logs", "16")


class LargeStateCluster(BenchCluster):
    """Nodes whose state has a chosen size."""

    program = (sys.executable, "-m", "bench.programs.large_state")


def snapshot(system: type[BenchCluster], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Measures how long 1 GiB takes to a backup, and to a new node, while the cluster answers writes."""
    with system(directory, [*NODES, NEW], TRAILING_LOGS) as cluster:
        new = cluster.nodes.pop(NEW)
        cluster.form()
        name = cluster.leader()
        leader = cluster.nodes[name]
        cluster.operate(name, "ApplyLog", data=b"size:%d" % SIZE)
        command = [sys.executable, "-m", "pyraft_lite.admin.raftadmin", leader.address, "backup", directory / "backup"]
        yield "to a backup", _under_load(system, leader, partial(subprocess.run, command, check=True))

        cluster.operate(name, "Snapshot")
        cluster.nodes[NEW] = new
        cluster.start(NEW)

        def install() -> None:
            wanted = cluster.applied_index(name) or 0
            cluster.operate(name, "AddNonvoter", id=NEW, address=new.address)
            cluster.wait_until_applied(NEW, wanted)

        metrics = _under_load(system, leader, install)
        peaks = {"leader peak MiB": memory_mib(leader, "VmHWM"), "new node peak MiB": memory_mib(new, "VmHWM")}
        yield "to a new node", metrics | peaks


def _under_load(system: type[BenchCluster], leader: LocalNode, transfer: Callable[[], object]) -> dict[str, float]:
    """Measures a transfer of the state while the leader answers writes."""
    with start_load([leader.address], system.write, SECONDS, rate=WRITES_PER_SECOND) as load:
        began = time.perf_counter()
        transfer()
        seconds = time.perf_counter() - began
        _, longest_gap = finish(load).gaps_ms[0]
    return {"s": seconds, "MB/s": SIZE / 1e6 / seconds, "longest pause of writes ms": longest_gap}
