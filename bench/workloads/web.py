"""Requests per second of a FastAPI application that reads a flag in each request, and writes in some.

As in :mod:`bench.workloads.workers`, all systems run at once and are measured in interleaved slices.
"""

import math
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from statistics import quantiles
from time import perf_counter
from typing import Any

from bench.programs.counter import Metrics
from bench.programs.http_load import send_requests
from bench.report.results import Measurement
from bench.workloads.classes import CounterCluster
from bench.workloads.workers import WARM_UP_SECONDS
from pyraft_lite.core import State
from pyraft_lite.testing.processes import LocalClusterError, LocalNode, ProcessCluster

WORKERS = 4
SLICE_SECONDS = 0.5
REQUESTS_PER_WRITE = 100, 10
EMBEDDED = "a"
"""The node that the workers share."""

LOCAL_READS = "Store, local reads"


class NoStore:
    title = "no store"


class StoreCluster(ProcessCluster):
    """Three nodes of the store, of which two run on their own."""

    title = "Store"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, (EMBEDDED, "b", "c"))

    def command(self, node: LocalNode) -> list[str]:
        flags = ["--data", str(self.directory / node.name), "--peers", self.addresses]
        return [sys.executable, "-m", "pyraft_lite.store", node.address, *flags]

    def form(self) -> None:
        for name in self.nodes.keys() - {EMBEDDED}:
            self.launch(name)

    def make_follower(self) -> None:
        """Makes the embedded node a follower, as it is on most machines."""
        if self.state(EMBEDDED) is State.LEADER:
            self.operate(EMBEDDED, "LeadershipTransfer")
        self.leader()

    def check_follower(self) -> None:
        if self.state(EMBEDDED) is not State.FOLLOWER:
            raise LocalClusterError("the leader of the store changed; run the benchmark on an idle machine")


class Site(CounterCluster):
    """The workers. Each has its own port, since a shared one would spread the connections unevenly."""

    programs = tuple((f"worker-{number}", "web") for number in range(WORKERS))

    def __init__(self, directory: Path, arguments: Sequence[str]) -> None:
        super().__init__(directory)
        self._arguments = arguments

    def command(self, node: LocalNode) -> list[str]:
        return [sys.executable, "-m", "bench.programs.web_app", node.address, *self._arguments]


class _Load:
    """The slices of one case on one system."""

    def __init__(self, site: Site, method: str, requests_per_write: int) -> None:
        verbs = cycle(["POST"] + ["GET"] * (requests_per_write - 1))
        self._arguments = site.addresses.split(","), method, verbs
        self._latencies: list[float] = []
        self._seconds = 0.0

    def measure_slice(self, seconds: float) -> None:
        send_requests(*self._arguments, WARM_UP_SECONDS)
        start = perf_counter()
        self._latencies += send_requests(*self._arguments, seconds)
        self._seconds += perf_counter() - start

    def metrics(self) -> Metrics:
        percentiles = quantiles(self._latencies, n=100, method="inclusive")
        rate = len(self._latencies) / self._seconds
        return {"requests/s": rate, "p50 ms": 1e3 * percentiles[49], "p99 ms": 1e3 * percentiles[98]}


def web(systems: Sequence[Any], directory: Path, seconds: float) -> Iterator[tuple[str, Measurement]]:
    """Measures each case for ``seconds`` on each system. Yields the system's title with each measurement."""
    slices = math.ceil(seconds / SLICE_SECONDS)
    with ExitStack() as stack:
        readers: dict[str, tuple[Site, str]] = {}
        stores: list[StoreCluster] = []
        for number, system in enumerate(systems):
            cluster = None
            if system is not NoStore:
                cluster = stack.enter_context(system(directory / str(number)))
                cluster.form()
            site = stack.enter_context(Site(directory / f"site-{number}", _arguments_for(cluster)))
            site.form()
            if isinstance(cluster, StoreCluster):
                stores.append(cluster)
                readers[LOCAL_READS] = site, "get_local"
                readers["Store, linearizable reads"] = site, "get"
            else:
                readers[system.title] = site, "get"
        for store in stores:
            store.make_follower()
        for period in REQUESTS_PER_WRITE:
            loads = {title: _Load(site, method, period) for title, (site, method) in readers.items()}
            for number in range(slices):
                for load in reversed(loads.values()) if number % 2 else loads.values():
                    load.measure_slice(seconds / slices)
            for store in stores:
                store.check_follower()
            for title, load in loads.items():
                yield title, (f"1 write in {period}", load.metrics())


def _arguments_for(cluster: Any) -> list[str]:
    """Returns the arguments with which :mod:`bench.programs.web_app` uses a cluster."""
    if cluster is None:
        return ["none"]
    if isinstance(cluster, StoreCluster):
        return ["Store", cluster.addresses, cluster.nodes[EMBEDDED].address, str(cluster.directory / EMBEDDED)]
    return [cluster.client.__name__, cluster.primary]
