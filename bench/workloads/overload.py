"""Behaviour of a cluster that receives twice as many calls as it can answer."""

import os
from collections.abc import Iterator
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.load import run_load
from bench.systems.processes import memory_mib

CALLERS = 256
CONNECTIONS = 16


def overload(system: type[BenchCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures writes that are sent at twice the rate of a closed loop with 256 callers.

    The nodes run on one half of the cores and the load generator on the other, so that only the nodes are overloaded.
    """
    cores = sorted(os.sched_getaffinity(0))
    middle = max(1, len(cores) // 2)
    try:
        os.sched_setaffinity(0, cores[:middle])  # The nodes inherit it.
        with system(directory) as cluster:
            cluster.form()
            leader = cluster.nodes[cluster.leader()]
            os.sched_setaffinity(0, cores[middle:] or cores)  # The load generator inherits it.
            targets = [leader.address]
            closed = run_load(targets, system.write, seconds, concurrency=CALLERS, connections=CONNECTIONS)
            rate = 2 * closed.per_second
            result = run_load(targets, system.write, 2 * seconds, rate=rate, connections=CONNECTIONS)
            refused = result.failures.get("ResourceExhausted", 0)
            failed = sum(result.failures.values())
            percent = 100 / (result.values + failed)
            yield (
                "2 × capacity",
                {
                    "offered/s": rate,
                    "answered/s": result.per_second,
                    "p50 ms": result.p50_ms,
                    "p99 ms": result.p99_ms,
                    "refused %": percent * refused,
                    "otherwise failed %": percent * (failed - refused),
                    "failures p99 ms": result.failed_p99_ms,
                    "leader peak MiB": memory_mib(leader, "VmHWM"),
                },
            )
    finally:
        os.sched_setaffinity(0, cores)
