"""The service in ``examples/sqlite_kv`` beside etcd, and ``transaction`` beside ``submit``."""

import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import ROOT, BenchCluster
from bench.workloads.slices import Figures, alternate, call_leader, live_clusters

TOKEN = "bench"
AUTHORIZATION = f"Bearer {TOKEN}"

CASES = {
    "1 caller": (1, False),
    "64 callers": (64, False),
    "reads, 1 caller": (1, True),
    "reads, 64 callers": (64, True),
}
"""The number of callers, and whether they read. The writes come first, and fill the keys."""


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
    with live_clusters(systems, directory) as clusters:
        for case, (callers, reads) in CASES.items():
            active = [each for each in clusters if not (reads and isinstance(each, SubmitCluster))]
            yield from alternate(case, active, seconds, partial(_measure_slice, callers, reads))


def _measure_slice(callers: int, reads: bool, cluster: BenchCluster, seconds: float) -> Figures:
    is_example = isinstance(cluster, SqliteCluster)
    authorization = AUTHORIZATION if is_example else ""  # etcd rejects an unknown token.
    request = cluster.write
    if reads:
        request = "kv_get" if is_example else "etcd_range"
    return call_leader(cluster, request, callers, seconds, authorization=authorization)
