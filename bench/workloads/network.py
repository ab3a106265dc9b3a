"""Writes and linearizable reads when the links between the nodes have delay and loss.

A child process measures each round-trip time. It moves to the client's host before gRPC starts any threads, and the
benchmark's own process stays in its network namespace.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from bench.report.results import Measurement
from bench.systems.clusters import NODES, ROOT, BenchCluster, GoCluster
from bench.systems.load import run_load
from bench.systems.simulated_network import Link, SimulatedNetwork
from pyraft_lite.testing.processes import LocalClusterError

SYSTEMS = (BenchCluster, GoCluster)
ROUND_TRIPS_MS = (2, 30, 150)
LOSSES = (0.0, 0.01)

CALLERS = {"1 caller": (1, 0), "8 independent callers": (8, 1), "64 callers": (64, 0)}
"""The number of callers, and their mean pause in round trips. Without pauses, callers fall into step."""

CLIENT = "client"
"""The host of the load generator. Its links have no delay or loss."""

PORT = 7000


def network(
    system: type[BenchCluster], directory: Path, seconds: float, round_trips_ms: Sequence[int] = ROUND_TRIPS_MS
) -> Iterator[Measurement]:
    """Measures each round-trip time with and without loss.

    Each round-trip time gets a new cluster and network, because TCP remembers the delay and the losses of a path.
    """
    # Go's gRPC would send its calls to a proxy, which the simulated hosts cannot reach.
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    for round_trip_ms in round_trips_ms:
        arguments = [system.title, str(directory / f"{round_trip_ms}ms"), str(seconds), str(round_trip_ms)]
        command = [sys.executable, "-m", "bench.workloads.network", *arguments]
        with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as child:
            try:
                output, _ = child.communicate()
            finally:
                child.terminate()
        yield from (tuple(json.loads(line)) for line in output.splitlines())
        if child.returncode:
            raise LocalClusterError(f"the run with round trips of {round_trip_ms} ms exited with {child.returncode}")


def on_network(system: Any, hosts: SimulatedNetwork, directory: Path) -> BenchCluster:
    """Returns a cluster of ``system`` in which each node runs on the host with its name."""

    plaintext = () if issubclass(system, GoCluster) else ("--tls_mode=off",)

    class Variant(system):
        def launch(self, name: str, *flags: str) -> None:
            hosts.run_on(name, partial(super().launch, name, *plaintext, *flags))

    cluster = Variant(directory, NODES)
    for name, node in cluster.nodes.items():
        node.address = f"{hosts.address(name)}:{PORT}"
    return cluster


def measure_links(
    system: type[BenchCluster], directory: Path, seconds: float, round_trip_ms: int
) -> Iterator[Measurement]:
    """Measures all cases of one round-trip time. Moves the calling thread to the client's host for good."""
    with SimulatedNetwork([*NODES, CLIENT]) as hosts:
        hosts.enter(CLIENT)
        with on_network(system, hosts, directory) as cluster:
            cluster.form()
            cluster.wait_until_equal()
            for loss in LOSSES:
                for first, second in itertools.combinations(NODES, 2):
                    hosts.set_link(first, second, Link(delay=round_trip_ms / 2000, loss=loss))
                link = f"{round_trip_ms} ms, {loss:.0%} loss" if loss else f"{round_trip_ms} ms"
                for case, (callers, pause) in CALLERS.items():
                    yield f"{link}, {case}", measure_calls(cluster, seconds, round_trip_ms / 1000, callers, pause)


def measure_calls(
    cluster: BenchCluster, seconds: float, round_trip: float, callers: int, pause: float
) -> dict[str, float]:
    """Returns the metrics of writes and, if the system has them, of linearizable reads.

    Args:
        cluster: The cluster to call.
        seconds: Duration of each measurement on a link without delay.
        round_trip: Round-trip time between the nodes, in seconds.
        callers: Number of callers.
        pause: Mean time between a response and the caller's next call, in round trips.
    """
    duration = seconds * (1 + 10 * round_trip)  # A slow link needs more time for enough calls.
    flags = {"concurrency": callers, "pause": f"{pause * round_trip}s", "warmup": f"{0.2 + 4 * round_trip}s"}
    metrics, failed = {}, 0
    for kind, request in (("write", cluster.write), ("read", cluster.linearizable_read)):
        if request is None:
            continue
        leader = cluster.leader()
        others = [node.address for name, node in cluster.nodes.items() if name != leader]
        result = run_load([cluster.nodes[leader].address, *others], request, duration, **flags)
        metrics[f"{kind}s/s"] = result.per_second
        metrics[f"{kind} p50 ms"] = result.p50_ms
        metrics[f"{kind} p50 round trips"] = result.p50_ms / 1000 / round_trip
        failed += sum(result.failures.values())
    return metrics | {"failed calls": failed}


def main(title: str, directory: str, seconds: str, round_trip_ms: str) -> None:
    """Runs in the child process, and prints each measurement as a line of JSON."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # As an exception, it stops the nodes as well.
    signal.signal(signal.SIGINT, lambda *_: None)  # The parent sends SIGTERM; two signals would interrupt the cleanup.
    system = next(each for each in SYSTEMS if each.title == title)
    try:
        for measurement in measure_links(system, Path(directory), float(seconds), int(round_trip_ms)):
            print(json.dumps(measurement), flush=True)
    except (LocalClusterError, OSError, subprocess.SubprocessError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
