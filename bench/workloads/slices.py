"""Alternates between live clusters in short slices, so that all of them see the same drift of the machine's speed."""

import math
import statistics
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.load import run_load
from bench.systems.processes import cpu_seconds

SLICE_SECONDS = 1.0

Figures = dict[str, float]


@contextmanager
def live_clusters(systems: Sequence[type[BenchCluster]], directory: Path) -> Iterator[list[BenchCluster]]:
    """Runs a cluster of each system."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(system(directory / str(number))) for number, system in enumerate(systems)]
        for cluster in clusters:
            with cluster.environment():
                cluster.form()
        yield clusters


def alternate(
    case: str, clusters: Sequence[BenchCluster], seconds: float, measure: Callable[[BenchCluster, float], Figures]
) -> Iterator[tuple[str, Measurement]]:
    """Measures each cluster for ``seconds`` in all, and yields its title with the means of its slices."""
    count = math.ceil(seconds / SLICE_SECONDS)
    slices: dict[str, list[Figures]] = {cluster.title: [] for cluster in clusters}
    for number in range(count):
        for cluster in reversed(clusters) if number % 2 else clusters:
            with cluster.environment():
                slices[cluster.title].append(measure(cluster, seconds / count))
    for title, measured in slices.items():
        yield title, (case, {name: statistics.mean(each[name] for each in measured) for name in measured[0]})


def call_leader(cluster: BenchCluster, request: str, callers: int, seconds: float, **flags: float | str) -> Figures:
    """Measures a closed loop, in which each caller waits for its response before the next call."""
    leader = cluster.nodes[cluster.leader()]
    cpu_before = cpu_seconds(leader)
    target = cluster.called_node(leader).address
    result = run_load([target], request, seconds, concurrency=callers, **flags)
    return {
        "ops/s": result.per_second,
        "p50 ms": result.p50_ms,
        "p99 ms": result.p99_ms,
        "leader CPU µs/op": 1e6 * (cpu_seconds(leader) - cpu_before) / result.values,
        "failed calls/s": sum(result.failures.values()) / seconds,
    }
