"""Start time, memory and disk space of a node as its log grows."""

import time
from collections.abc import Iterator
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.load import run_load
from bench.systems.processes import memory_mib

SIZES = (100_000, 1_000_000)
NO_SNAPSHOTS = ("--snapshot_threshold", str(10**9))


def log_size(system: type[BenchCluster], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Measures the restart of a single node whose log has 100,000 and 1,000,000 entries and no snapshot."""
    name = "nodeA"
    with system(directory, [name], NO_SNAPSHOTS) as cluster:
        cluster.form()
        node = cluster.nodes[name]
        for entries in SIZES:
            while (last := cluster.applied_index(name) or 0) < entries:
                run_load([node.address], "add_words", 1.0)
            cluster.kill(name)
            began = time.perf_counter()
            cluster.start(name)
            serving = time.perf_counter() - began
            cluster.wait_until_applied(name, last)
            applied = time.perf_counter() - began
            blocks = sum(path.stat().st_blocks for path in (directory / name).iterdir())
            yield (
                f"{entries:,} entries",
                {
                    "s until serving": serving,
                    "s until applied": applied,
                    "resident MiB": memory_mib(node, "VmRSS"),
                    "disk MiB": blocks * 512 / 2**20,
                },
            )
