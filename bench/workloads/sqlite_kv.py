"""The service in ``examples/sqlite_kv`` beside etcd, and ``transaction`` beside ``submit``."""

import math
import statistics
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import ROOT, BenchCluster
from bench.systems.load import run_load
from bench.systems.processes import cpu_seconds

TOKEN = "bench"
AUTHORIZATION = f"Bearer {TOKEN}"

CASES = {
    "1 caller": (1, False),
    "64 callers": (64, False),
    "reads, 1 caller": (1, True),
    "reads, 64 callers": (64, True),
}
"""The number of callers, and whether they read. The writes come first, and fill the keys."""

SLICE_SECONDS = 1.0


class SqliteCluster(BenchCluster):
    """Nodes of the example with default settings."""

    title = "sqlite_kv"
    program = (sys.executable, str(ROOT / "examples/sqlite_kv/server.py"), "--token", TOKEN)
    write = "kv_put"


class SubmitCluster(BenchCluster):
    """Nodes that read and write a row in a command, with a request id."""

    title = "submit"
    program = (sys.executable, "-m", "bench.programs.sqlite_writer", "--method=submit")
    write = "kv_put"


class TransactionCluster(SubmitCluster):
    """Nodes that run the same function in a transaction."""

    title = "transaction"
    program = (sys.executable, "-m", "bench.programs.sqlite_writer", "--method=transaction")


def sqlite_writes(
    systems: Sequence[type[BenchCluster]], directory: Path, seconds: float
) -> Iterator[tuple[str, Measurement]]:
    """Measures each case for ``seconds`` on each system, in interleaved slices. Yields the means of the slices."""
    count = math.ceil(seconds / SLICE_SECONDS)
    with ExitStack() as stack:
        clusters = [stack.enter_context(system(directory / str(number))) for number, system in enumerate(systems)]
        for cluster in clusters:
            cluster.form()
        for case, (callers, reads) in CASES.items():
            active = [each for each in clusters if not (reads and isinstance(each, SubmitCluster))]
            slices: dict[str, list[dict[str, float]]] = {cluster.title: [] for cluster in active}
            for number in range(count):
                for cluster in reversed(active) if number % 2 else active:
                    slices[cluster.title].append(_measure_slice(cluster, callers, reads, seconds / count))
            for title, measured in slices.items():
                means = {name: statistics.mean(each[name] for each in measured) for name in measured[0]}
                yield title, (case, means)


def _measure_slice(cluster: BenchCluster, callers: int, reads: bool, seconds: float) -> dict[str, float]:
    leader = cluster.nodes[cluster.leader()]
    is_example = isinstance(cluster, SqliteCluster)
    authorization = AUTHORIZATION if is_example else ""  # etcd rejects an unknown token.
    request = cluster.write
    if reads:
        request = "kv_get" if is_example else "etcd_range"
    cpu_before = cpu_seconds(leader)
    result = run_load([leader.address], request, seconds, concurrency=callers, authorization=authorization)
    return {
        "ops/s": result.per_second,
        "p50 ms": result.p50_ms,
        "p99 ms": result.p99_ms,
        "leader CPU µs/op": 1e6 * (cpu_seconds(leader) - cpu_before) / result.values,
        "failed calls/s": sum(result.failures.values()) / seconds,
    }
