"""The command line: runs workloads on all systems, prints tables and saves the results."""

import json
import os
import platform
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from datetime import date
from pathlib import Path
from typing import Any

import click

from bench.report import chart
from bench.report.results import Measurement, Samples, table
from bench.systems.base import extract, on_sources
from bench.systems.clusters import (
    ROOT,
    BenchCluster,
    EchoServer,
    EtcdCluster,
    FollowerCluster,
    ForwardingCluster,
    GoCluster,
    GrpcioCluster,
    TlsCluster,
)
from bench.systems.simulated_network import why_unavailable
from bench.workloads.calls import engines, reads, streamed, unary
from bench.workloads.classes import CounterCluster, classes
from bench.workloads.failover import failover
from bench.workloads.feed import FeedCluster, feed
from bench.workloads.idle_clients import idle_clients
from bench.workloads.job_queue import LargeBacklog, MediumBacklog, QueueCluster, job_queue
from bench.workloads.log_size import log_size
from bench.workloads.metadata import ChannelCluster, ChannelClusterWithoutIds, forwarding, metadata, request_ids
from bench.workloads.network import SYSTEMS as NETWORK_SYSTEMS
from bench.workloads.network import network
from bench.workloads.overload import overload
from bench.workloads.snapshot import LargeStateCluster, snapshot
from bench.workloads.sqlite_kv import SqliteCluster, SubmitCluster, TransactionCluster, sqlite_writes
from bench.workloads.sqlite_size import RowsCluster, sqlite_size
from bench.workloads.watches import FewWatches, ManyWatches, Unwatched, watches
from pyraft_lite.testing.processes import LocalClusterError

BUILD = ROOT / "build" / "bench"
"""On the repository's disk, because a temporary directory may be in memory."""

Workload = Callable[[Any, Path, float], Iterator[Measurement] | Iterator[tuple[str, Measurement]]]
"""Measures one system. Those in ``INTERLEAVED`` take all systems at once, and yield their titles too."""

INTERLEAVED = (
    "unary",
    "metadata",
    "tls",
    "request-ids",
    "watches",
    "engines",
    "forwarding",
    "streamed",
    "reads",
    "sqlite-writes",
    "queue",
    "feed",
)

WORKLOADS: dict[str, tuple[Workload, Sequence[Any]]] = {
    "unary": (unary, [BenchCluster, GoCluster, EtcdCluster]),
    "metadata": (metadata, [BenchCluster, GoCluster]),
    "tls": (metadata, [BenchCluster, TlsCluster]),
    "request-ids": (request_ids, [ChannelCluster, ChannelClusterWithoutIds]),
    "watches": (watches, [Unwatched, FewWatches, ManyWatches]),
    "engines": (engines, [BenchCluster, GrpcioCluster, EchoServer]),
    "forwarding": (forwarding, [ForwardingCluster, FollowerCluster]),
    "streamed": (streamed, [BenchCluster]),
    "reads": (reads, [BenchCluster, GoCluster, EtcdCluster]),
    "failover": (failover, [BenchCluster, GoCluster]),
    "overload": (overload, [BenchCluster, GoCluster, EtcdCluster]),
    "network": (network, NETWORK_SYSTEMS),
    "snapshot": (snapshot, [LargeStateCluster]),
    "idle-clients": (idle_clients, [BenchCluster]),
    "log-size": (log_size, [BenchCluster]),
    "sqlite-writes": (sqlite_writes, [SqliteCluster, EtcdCluster, SubmitCluster, TransactionCluster]),
    "queue": (job_queue, [QueueCluster, MediumBacklog, LargeBacklog]),
    "feed": (feed, [FeedCluster]),
    "sqlite-size": (sqlite_size, [RowsCluster]),
    "classes": (classes, [CounterCluster]),
}

COMPARABLE = (
    "unary",
    "metadata",
    "request-ids",
    "engines",
    "forwarding",
    "streamed",
    "reads",
    "failover",
    "sqlite-writes",
    "queue",
    "feed",
    "classes",
)
"""The workloads that ``--base`` supports."""


@click.command(context_settings={"show_default": True})
@click.option("--only", multiple=True, type=click.Choice(list(WORKLOADS)), help="Run only this workload; repeatable.")
@click.option("--rounds", type=click.IntRange(min=1), default=3, help="Number of measurements of each case.")
@click.option("--seconds", type=click.FloatRange(min=0.1), default=2.0, help="Duration of a measurement of calls.")
@click.option("--output", type=click.Path(path_type=Path), default=BUILD / "results", help="Directory of the results.")
@click.option("--base", metavar="COMMIT", help="Compare with this commit instead of other systems, and print ratios.")
def main(only: tuple[str, ...], rounds: int, seconds: float, output: Path, base: str | None) -> None:
    """Measures raft-example beside hashicorp/raft and etcd, and also services on SQLite and a replicated class.

    Prints tables in Markdown. Writes results.json and, if unary writes were measured, unary.svg.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # As an exception, it ends the nodes as well.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Otherwise every process would compile the sources again.
    BUILD.mkdir(parents=True, exist_ok=True)
    output.mkdir(parents=True, exist_ok=True)
    samples = Samples()
    succeeded = True
    with tempfile.TemporaryDirectory(dir=BUILD) as directory:
        if base is None:
            plan = {name: WORKLOADS[name][1] for name in only or WORKLOADS}
        else:
            plan = plan_comparison(only or COMPARABLE, base, Path(directory))
        if "network" in plan and (reason := why_unavailable()):
            print(f"skipping the network workload: {reason}", file=sys.stderr)
            del plan["network"]
            if not plan:
                sys.exit(1)
        for number in range(1, rounds + 1):
            for name, systems in plan.items():
                print(f"round {number} of {rounds}: {name}", file=sys.stderr)
                # The systems take turns to go first, so that the order favors none. Interleaved slices do that already.
                takes_turns = base is not None or name not in INTERLEAVED
                ordered = systems[::-1] if takes_turns and number % 2 == 0 else systems
                succeeded &= measure(name, ordered, seconds, samples)
    results = samples.summary()
    run = describe_run()
    (output / "results.json").write_text(json.dumps({"run": run, **results}, indent=1, ensure_ascii=False) + "\n")
    for name, cases in results.items():
        print(f"## {name}\n\n{table(cases)}\n")
        if base and succeeded:  # After a failure, the rounds no longer pair up.
            print(f"Ratios to {base}:\n\n{samples.ratios(name, *(system.title for system in plan[name]))}\n")
        if name == "sqlite-writes" and succeeded and not base:
            print(f"Ratios to etcd:\n\n{samples.ratios(name, SqliteCluster.title, EtcdCluster.title)}\n")
            ratios = samples.ratios(name, TransactionCluster.title, SubmitCluster.title)
            print(f"Ratios of transaction to submit:\n\n{ratios}\n")
    if "unary" in results:
        chart.draw(results["unary"], output / "unary.svg")
    sys.exit(not succeeded)


def plan_comparison(names: Sequence[str], base: str, directory: Path) -> dict[str, Sequence[Any]]:
    """Returns two systems for each workload: this library in the working tree, and at the commit ``base``."""
    for name in names:
        if name not in COMPARABLE:
            raise click.UsageError(f"--base does not support {name}; choose from {', '.join(COMPARABLE)}")
    try:
        sources = extract(base, directory)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--base") from None
    special = {"sqlite-writes": TransactionCluster, "engines": GrpcioCluster, "forwarding": FollowerCluster}
    ours = {name: special.get(name, WORKLOADS[name][1][0]) for name in names}
    return {name: [system, on_sources(system, sources, f"{system.title} at {base}")] for name, system in ours.items()}


def measure(name: str, systems: Sequence[Any], seconds: float, samples: Samples) -> bool:
    """Runs a workload once on each system; returns False if one of them failed."""
    workload, _ = WORKLOADS[name]
    succeeded = True
    for group in [systems] if name in INTERLEAVED else [[system] for system in systems]:
        try:
            with tempfile.TemporaryDirectory(dir=BUILD) as directory:
                if name in INTERLEAVED:
                    measured = workload(group, Path(directory), seconds)
                else:
                    measured = ((group[0].title, each) for each in workload(group[0], Path(directory), seconds))
                for title, measurement in measured:
                    samples.add(name, title, measurement)
        except (LocalClusterError, OSError, subprocess.SubprocessError) as error:
            succeeded = False
            print(f"{name} on {', '.join(system.title for system in group)} failed: {error}", file=sys.stderr)
    return succeeded


def describe_processor() -> str:
    """Returns the processor's name, family, model and clock. A virtual machine's name may omit the model."""
    fields = dict(re.findall(r"(?m)^(.+?)\s*: (.+)$", Path("/proc/cpuinfo").read_text()))
    if "model name" not in fields:
        return platform.machine()
    details = [f"{name} {fields[name]}" for name in ("cpu family", "model", "cpu MHz") if name in fields]
    return ", ".join([fields["model name"], *details])


def describe_run() -> dict[str, str | int]:
    """Returns the date, the commit, the processor and the versions of Python and the other systems."""
    return {
        "date": date.today().isoformat(),
        "commit": subprocess.getoutput("git describe --always --dirty"),
        "processor": describe_processor(),
        "cores": os.cpu_count() or 0,
        "Python": platform.python_version(),
        "hashicorp/raft": GoCluster.version(),
        "etcd": subprocess.getoutput("etcd --version | head -1"),
    }


if __name__ == "__main__":
    main()
