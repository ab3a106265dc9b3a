"""The calls of a web server's workers, on a replicated class and on the servers of :mod:`bench.systems.peers`.

All systems run at once and are measured in short, interleaved slices, so that a drift of the machine's speed affects
them alike.
"""

import math
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench.programs.counter import Metrics
from bench.programs.table_clients import ReplicatedClient
from bench.report.results import Measurement
from bench.systems.base import on_sources
from bench.systems.clusters import ROOT
from bench.systems.processes import tree_cpu_seconds
from bench.workloads.classes import CounterCluster
from pyraft_lite.core import State
from pyraft_lite.testing.processes import LocalClusterError, LocalNode

WORKERS = 8
SLICE_SECONDS = 0.25
WARM_UP_SECONDS = 0.02
"""Unmeasured calls before each slice, since a system is idle during the slices of the others."""

CASES = {
    "1 worker": (1, "blocking", 1),
    f"{WORKERS} workers": (WORKERS, "blocking", 1),
    f"{WORKERS} asyncio workers": (WORKERS, "asynchronous"),
    f"{WORKERS} threads in 1 worker": (1, "blocking", WORKERS),
}
"""The arguments of :meth:`.WorkerPool.start`."""


class TableCluster(CounterCluster):
    """Three nodes of the replicated table."""

    client = ReplicatedClient
    sources = ROOT / "src"
    programs = tuple((name, "node") for name in CounterCluster.members)

    def command(self, node: LocalNode) -> list[str]:
        flags = ["--data", str(self.directory / node.name), "--peers", self.addresses]
        return [sys.executable, "-m", "bench.programs.table_clients", node.address, *flags]

    def form(self) -> None:
        for name in self.nodes:
            self.launch(name)
        for name in self.nodes:
            self.wait_until_serving(name)


class Callers(CounterCluster):
    """The process of :mod:`bench.programs.worker_pool` that calls a running cluster."""

    programs = (("pool", "pool"),)

    def __init__(self, cluster: Any) -> None:
        super().__init__(cluster.directory)
        self.cluster = cluster
        self._leader = cluster.leader()
        self._node_pids = {name: node.process.pid for name, node in cluster.nodes.items()}
        self._worker_pids: list[int] = []

    def command(self, node: LocalNode) -> list[str]:
        cluster = self.cluster
        target = cluster.addresses if isinstance(cluster, TableCluster) else cluster.nodes[self._leader].address
        return [sys.executable, "-m", "bench.programs.worker_pool", cluster.client.__name__, target]

    def start_workers(self, count: int, *style: object) -> None:
        """Starts workers, and waits until they are connected."""
        self._worker_pids = self._request("start", count, *style)

    def stop_workers(self) -> None:
        """Stops all workers."""
        self._request("stop")

    def can_embed(self) -> bool:
        """Returns whether the workers of this system can share an embedded node."""
        return isinstance(self.cluster, TableCluster) and any(self.cluster.sources.glob("*/objects/**/workers*"))

    def embed_leader(self) -> None:
        """Moves the leader into workers that share it. All CPU time of its host counts as the leader's."""
        cluster, name = self.cluster, self._leader
        address = cluster.nodes[name].address
        style = "embedded", address, str(cluster.directory / name)
        cluster.stop(name)
        (self._node_pids[name],) = self._request("start", 1, *style)
        if cluster.state(name) is not State.LEADER:
            cluster.operate(cluster.leader(), "LeadershipTransferToServer", id=address, address=address)
        self.start_workers(WORKERS - 1, *style)

    def measure_slice(self, call: str, seconds: float) -> dict[str, float]:
        """Returns the number of calls, their duration, and the CPU seconds of each role."""
        self._request("run", call, WARM_UP_SECONDS)
        followers = [pid for name, pid in self._node_pids.items() if name != self._leader]
        roles = {"caller": self._worker_pids, "leader": [self._node_pids[self._leader]]}
        roles |= {f"follower {number}": [pid] for number, pid in enumerate(followers, 1)}
        before = tree_cpu_seconds(roles)
        calls, elapsed = self._request("run", call, seconds)
        after = tree_cpu_seconds(roles)
        return {"calls": calls, "seconds": elapsed} | {role: after[role] - before[role] for role in roles}

    def check_leader(self) -> None:
        """Raises LocalClusterError if the roles have changed."""
        if self.cluster.state(self._leader) is not State.LEADER:
            raise LocalClusterError(f"the leader of {self.cluster.title} changed; run the benchmark on an idle machine")

    def _request(self, *request: object) -> Any:
        self.send("pool", *request)
        return self.receive("pool")


def workers(systems: Sequence[Any], directory: Path, seconds: float) -> Iterator[tuple[str, Measurement]]:
    """Measures each case for ``seconds`` on each system. Yields the system's title with each measurement."""
    with ExitStack() as stack:
        pools: list[Callers] = []
        for number, system in enumerate(systems):
            cluster = stack.enter_context(system(directory / str(number)))
            cluster.form()
            kind = on_sources(Callers, system.sources, system.title) if isinstance(cluster, TableCluster) else Callers
            pools.append(stack.enter_context(kind(cluster)))
            pools[-1].launch("pool")
        for case, arguments in CASES.items():
            for pool in pools:
                pool.start_workers(*arguments)
            yield from _interleave(case, pools, seconds)
        pools = [pool for pool in pools if pool.can_embed()]
        for pool in pools:
            pool.embed_leader()
        yield from _interleave(f"{WORKERS} workers that share the leader", pools, seconds)


def _interleave(case: str, pools: Sequence[Callers], seconds: float) -> Iterator[tuple[str, Measurement]]:
    """Measures both calls on the running workers, and then stops them."""
    slices = math.ceil(seconds / SLICE_SECONDS)
    for call in ("set", "get"):
        totals = {pool: Counter[str]() for pool in pools}
        for number in range(slices):
            for pool in reversed(pools) if number % 2 else pools:
                totals[pool].update(pool.measure_slice(call, seconds / slices))
        for pool, total in totals.items():
            pool.check_leader()
            yield pool.cluster.title, (f"{call}, {case}", _per_call(total))
    for pool in pools:
        pool.stop_workers()


def _per_call(total: Counter[str]) -> Metrics:
    # A leader may prefer one follower, and a different one in each round.
    other, busier = sorted([total["follower 1"], total["follower 2"]])
    cpu = {"caller": total["caller"], "leader": total["leader"], "busier follower": busier, "other follower": other}
    per_call = {f"{role} CPU µs/call": 1e6 * used / total["calls"] for role, used in cpu.items()}
    return {"calls/s": total["calls"] / total["seconds"], **per_call}
