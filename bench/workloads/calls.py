"""Workloads that call the leader in a closed loop: each caller waits for its response before the next call."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.load import run_load
from bench.systems.processes import cpu_seconds


def unary(system: type[BenchCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures writes of 16 bytes, one per call."""
    return _calls(system, directory, seconds, system.write, "caller", (1, 10, 64, 256))


def streamed(system: type[BenchCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures writes of 16 bytes in streams, 100 per message; latencies are those of messages."""
    return _calls(system, directory, seconds, "add_words", "stream", (1, 4))


def reads(system: type[BenchCluster], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures reads of the leader's local state, without a quorum."""
    return _calls(system, directory, seconds, system.read, "caller", (1, 10, 64))


def _calls(
    system: type[BenchCluster], directory: Path, seconds: float, request: str, unit: str, counts: Sequence[int]
) -> Iterator[Measurement]:
    with system(directory) as cluster:
        cluster.form()
        leader = cluster.nodes[cluster.leader()]
        for count in counts:
            cpu_before = cpu_seconds(leader)
            result = run_load([leader.address], request, seconds, concurrency=count)
            cpu = cpu_seconds(leader) - cpu_before
            yield (
                f"{count} {unit}{'s' * (count > 1)}",
                {
                    "ops/s": result.per_second,
                    "p50 ms": result.p50_ms,
                    "p99 ms": result.p99_ms,
                    "leader CPU µs/op": 1e6 * cpu / result.values,
                },
            )
