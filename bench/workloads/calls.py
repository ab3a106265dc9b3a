"""Workloads that call the leader in a closed loop: each caller waits for its response before the next call."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.workloads.slices import Figures, alternate, call_leader, live_clusters

Systems = Sequence[type[BenchCluster]]
Results = Iterator[tuple[str, Measurement]]


def unary(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures writes of 16 bytes, one per call."""
    return _calls(systems, directory, seconds, lambda cluster: cluster.write, "caller", (1, 10, 64, 256))


def engines(systems: Systems, directory: Path, seconds: float) -> Results:
    """Like :func:`unary`, with fewer cases."""
    return _calls(systems, directory, seconds, lambda cluster: cluster.write, "caller", (1, 64))


def streamed(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures writes of 16 bytes in streams, 100 per message; latencies are those of messages."""
    return _calls(systems, directory, seconds, lambda _: "add_words", "stream", (1, 4))


def reads(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures reads of the leader's local state, without a quorum."""
    return _calls(systems, directory, seconds, lambda cluster: cluster.read, "caller", (1, 10, 64))


def _calls(
    systems: Systems,
    directory: Path,
    seconds: float,
    request_of: Callable[[BenchCluster], str],
    unit: str,
    counts: Sequence[int],
) -> Results:
    def measure(count: int, cluster: BenchCluster, duration: float) -> Figures:
        return call_leader(cluster, request_of(cluster), count, duration)

    with live_clusters(systems, directory) as clusters:
        for count in counts:
            yield from alternate(f"{count} {unit}{'s' * (count > 1)}", clusters, seconds, partial(measure, count))
