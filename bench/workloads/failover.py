"""The time without writes when a cluster loses its leader."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.load import LoadResult, finish, start_load

CALLERS = 4
SECONDS_BEFORE = 0.7
"""Time between the start of the calls and the loss of the leader."""

SECONDS = 6.0
"""Duration of the calls; with default timeouts hashicorp/raft may need more than four seconds for a new leader."""

DELAY_MS = 1000.0
"""A gap that starts within this time after the loss of the leader counts as caused by it."""


def failover(system: type[BenchCluster], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Measures the longest time without a successful write when the leader is killed, stops or transfers leadership."""
    with system(directory) as cluster:
        cluster.form()
        events: dict[str, Callable[[str], object]] = {
            "kill -9": cluster.kill,
            "SIGTERM": cluster.stop,
            "leadership transfer": cluster.transfer_leadership,
        }
        for case, lose_leader in events.items():
            leader = cluster.leader()
            others = [node.address for name, node in cluster.nodes.items() if name != leader]
            targets = [cluster.nodes[leader].address, *others]
            with start_load(targets, system.write, SECONDS, concurrency=CALLERS) as load:
                time.sleep(SECONDS_BEFORE)
                lost_at = time.time()
                lose_leader(leader)
                result = finish(load)
            yield case, {"ms without a write": gap_after(result, lost_at)}
            if not cluster.nodes[leader].is_running:
                cluster.start(leader)
            cluster.wait_until_equal()


def gap_after(result: LoadResult, event: float) -> float:
    """Returns the longest time without a response, in milliseconds, that contains an event or starts soon after it."""
    event_ms = (event - result.began_unix_seconds) * 1e3
    gaps = [length for start, length in result.gaps_ms if start <= event_ms + DELAY_MS and start + length >= event_ms]
    return max(gaps, default=0.0)
