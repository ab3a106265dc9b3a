"""Calls as real clients make them, with headers that change in every call."""

import json
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.systems.clusters import BenchCluster
from bench.systems.processes import cpu_seconds
from bench.workloads.calls import Results, Systems
from bench.workloads.slices import Figures, alternate, call_leader, live_clusters


class Case(NamedTuple):
    callers: int
    connections: int = 1
    reads: bool = False


CASES = {
    "writes, 1 caller": Case(1),
    "writes, 64 callers": Case(64),
    "writes, 64 connections": Case(64, connections=64),
    "reads, 64 callers": Case(64, reads=True),
    "reads, 64 connections": Case(64, connections=64, reads=True),
}


class ChannelCluster(BenchCluster):
    """Nodes of raft-example that a ``LeaderChannel`` calls."""

    title = "with request ids"
    client_flags: tuple[str, ...] = ("--request_ids",)


class ChannelClusterWithoutIds(ChannelCluster):
    title = "without request ids"
    client_flags = ()


def metadata(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures writes and local reads with a deadline, a request id, a trace id and a token."""
    with live_clusters(systems, directory) as clusters:
        for name, case in CASES.items():
            yield from alternate(name, clusters, seconds, partial(_call_with_metadata, case))


def forwarding(systems: Systems, directory: Path, seconds: float) -> Results:
    """Like :func:`metadata`, with only the writes on one connection."""
    with live_clusters(systems, directory) as clusters:
        for name in ("1 caller", "64 callers"):
            yield from alternate(name, clusters, seconds, partial(_call_with_metadata, CASES[f"writes, {name}"]))


def request_ids(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures writes through a ``LeaderChannel``."""
    with live_clusters(systems, directory) as clusters:
        yield from alternate("64 callers", clusters, seconds, _call_through_channel)


def _call_with_metadata(case: Case, cluster: BenchCluster, seconds: float) -> Figures:
    request = cluster.read if case.reads else cluster.write
    return call_leader(cluster, request, case.callers, seconds, connections=case.connections, metadata=True)


def _call_through_channel(cluster: BenchCluster, seconds: float) -> Figures:
    assert isinstance(cluster, ChannelCluster)
    command = [sys.executable, "-m", "bench.programs.channel_load", cluster.addresses, str(seconds)]
    if sources := getattr(cluster, "sources", None):  # With --base, the client is old too.
        command = ["env", f"PYTHONPATH={sources}", *command]
    leader = cluster.nodes[cluster.leader()]
    cpu_before = cpu_seconds(leader)
    result = json.loads(subprocess.check_output([*command, *cluster.client_flags]))
    return {
        "ops/s": result["calls"] / result["seconds"],
        "leader CPU µs/op": 1e6 * (cpu_seconds(leader) - cpu_before) / result["calls"],
        "client CPU µs/op": 1e6 * result["cpu_seconds"] / result["calls"],
    }
