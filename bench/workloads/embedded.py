"""The latency of one call, by where its caller runs. Only one process calls at a time, in interleaved slices."""

import math
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench.report.results import Measurement
from bench.workloads.classes import CounterCluster
from pyraft_lite.core import State
from pyraft_lite.testing.processes import LocalClusterError, LocalNode

SLICE_SECONDS = 0.2
CALLS = {"command": "set", "query": "get", "local query": "get_local"}
BASELINE = "blocking, `connect()`"


class Machines(CounterCluster):
    """Three nodes, each shared by its host and one other worker, and a client."""

    others = ("a-worker", "b-worker", "c-worker", "client")
    programs = tuple((name, "caller") for name in (*CounterCluster.members, *others))

    def __init__(self, directory: Path, style: str) -> None:
        super().__init__(directory)
        self.style = style

    def command(self, node: LocalNode) -> list[str]:
        peers = ",".join(self.nodes[name].address for name in self.members)
        command = [sys.executable, "-m", "bench.programs.embedded_caller", self.style, peers]
        host = node.name.removesuffix("-worker")
        if host in self.members:
            command += [self.nodes[host].address, str(self.directory / host)]
        return command

    def form(self) -> None:
        for group in self.members, self.others:  # The first process on a directory becomes the host.
            for name in group:
                self.launch(name)
            for name in group:
                self.receive(name)
        for name in self.nodes:
            self.latency(name, "set", 0)  # Opens its session.

    def latency(self, name: str, method: str, seconds: float) -> float:
        """Returns the median latency of a program's calls, in seconds."""
        self.send(name, method, seconds)
        return self.receive(name)

    def places(self, leader: str) -> dict[str, str]:
        """Returns the name of one program for each place."""
        follower = next(name for name in self.members if name != leader)
        return {
            "`connect()`": "client",
            "host of the leader": leader,
            "other worker of the leader": f"{leader}-worker",
            "host of a follower": follower,
            "other worker of a follower": f"{follower}-worker",
        }


def embedded(system: type[Machines], directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures each call for ``seconds`` in each place. Ratios are to a blocking client in the same pass."""
    slices = math.ceil(seconds / SLICE_SECONDS)
    latencies: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        clusters = [stack.enter_context(system(directory / style, style)) for style in ("blocking", "asynchronous")]
        for cluster in clusters:
            cluster.form()
        leaders = {cluster: cluster.leader() for cluster in clusters}
        for cluster in clusters * slices:
            for place, name in cluster.places(leaders[cluster]).items():
                for call, method in CALLS.items():
                    latencies[f"{cluster.style}, {place}"][call].append(cluster.latency(name, method, seconds / slices))
        if any(cluster.state(leader) is not State.LEADER for cluster, leader in leaders.items()):
            raise LocalClusterError("the leader changed; run the benchmark on an idle machine")
    for case, calls in latencies.items():
        metrics = {f"{call} µs": 1e6 * median(values) for call, values in calls.items()}
        for call in "command", "query":
            pairs = zip(calls[call], latencies[BASELINE][call], strict=True)
            metrics[f"{call} ratio"] = median(own / baseline for own, baseline in pairs)
        yield case, metrics
