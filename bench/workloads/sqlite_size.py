"""Write latency, CPU time, memory and disk space of a large SQLite database during its background work."""

import asyncio
import contextlib
import os
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench.programs.sqlite_rows import BODY_BYTES, INDEXES, KEY_BYTES, TABLE
from bench.programs.sqlite_writer import SERVICE
from bench.report.results import Measurement
from bench.systems.clusters import BenchCluster
from bench.systems.processes import cpu_seconds, memory_mib
from pyraft_lite import CallError, LeaderChannel
from pyraft_lite.testing.processes import LocalClusterError
from tests.support.example_cluster import program

SIZES = {"100 MB": 10**8, "1 GB": 10**9}

ROW_BYTES = 170
"""The share of one row in the file, with its index entries."""

WRITES_PER_SECOND = 200
WRITE_TIMEOUT = 60.0
WORK_TIMEOUT = 1200
SAMPLE_INTERVAL = 0.1

QUIET_SECONDS = 10.0

AFTERMATH = 3.0
"""Seconds for which the writes outlast the work, since they may wait for the checkpoint that follows it."""


class RowsCluster(BenchCluster):
    """Nodes that insert a row in each transaction, with a request id."""

    title = "SqliteFSM"
    program = (sys.executable, "-m", "bench.programs.sqlite_rows")


def sqlite_size(system: type[RowsCluster], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Forms a cluster of each size, writes to it through a snapshot and a round, and restarts its leader."""
    for label, size in SIZES.items():
        with tempfile.TemporaryDirectory(dir=directory) as data, system(Path(data)) as cluster:
            _restore(cluster, _build(Path(data, "import.db"), size // ROW_BYTES))
            phases = {
                "only writes": partial(time.sleep, QUIET_SECONDS),
                "snapshot": partial(_ask_leader, cluster, "snapshot"),
                "round": partial(_ask_leader, cluster, "verify"),
            }
            for phase, work in phases.items():
                with _peaks(cluster) as peaks:
                    figures = asyncio.run(_write_during(cluster, work))
                yield f"{label}, {phase}", figures | peaks
            yield f"{label}, restart", _restart(cluster, cluster.leader())


def _build(file: Path, rows: int) -> Path:
    """Returns a new database. Indexing last is much faster than inserting into the indexes at random."""
    with contextlib.closing(sqlite3.connect(file, isolation_level=None)) as db:
        db.executescript(f"PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; {TABLE}")
        db.execute(
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
            "INSERT INTO events SELECT i, randomblob(?), randomblob(?), randomblob(?) FROM n",
            (rows, KEY_BYTES, KEY_BYTES, BODY_BYTES),
        )
        db.executescript(INDEXES)
    return file


def _restore(cluster: RowsCluster, file: Path) -> None:
    """Forms the cluster from a file, and waits until all nodes have its rows."""
    for name in cluster.nodes:
        cluster.launch(name, "--peers", cluster.addresses, "--restore", str(file))
    deadline = time.monotonic() + WORK_TIMEOUT
    while not all(cluster.applied_index(name) for name in cluster.nodes):
        _require_running(cluster)
        if time.monotonic() > deadline:
            raise LocalClusterError(f"the nodes did not restore {file} within {WORK_TIMEOUT} s")
        time.sleep(1)
    cluster.wait_until_equal()
    os.sync()  # Otherwise the first writes would share the disk with the import.


def _require_running(cluster: RowsCluster) -> None:
    for node in cluster.nodes.values():
        if not node.is_running:
            raise LocalClusterError(f"{node.name} exited:\n{node.log.read_text()}")


def _ask_leader(cluster: RowsCluster, command: str) -> None:
    address = cluster.nodes[cluster.leader()].address
    arguments = [*program("raftadmin"), f"--timeout={WORK_TIMEOUT}s", address, command]
    result = subprocess.run(arguments, capture_output=True, text=True, timeout=WORK_TIMEOUT, check=False)
    if result.returncode:
        raise LocalClusterError(f"raftadmin {command} failed:\n{result.stdout}{result.stderr}")


async def _put(channel: LeaderChannel, due: float) -> float | str:
    """Returns the seconds from ``due`` until a row was inserted, or the error."""
    try:
        await channel.unary_unary(f"/{SERVICE}/Put")(os.urandom(2 * KEY_BYTES + BODY_BYTES), timeout=WRITE_TIMEOUT)
    except CallError as error:
        return f"{error.code().name}: {error.details()}"
    return time.perf_counter() - due


async def _write_during(cluster: RowsCluster, work: Callable[[], None]) -> dict[str, float]:
    """Sends writes at a fixed rate, without waiting for responses, so that a pause counts for each write in it."""
    leader = cluster.nodes[cluster.leader()]

    def run() -> dict[str, float]:
        started, cpu_before = time.perf_counter(), cpu_seconds(leader)
        work()
        cost = {"s": time.perf_counter() - started, "leader CPU s": cpu_seconds(leader) - cpu_before}
        time.sleep(AFTERMATH)
        return cost

    async with LeaderChannel(cluster.addresses) as channel:
        await _put(channel, 0)  # Connects.
        working = asyncio.create_task(asyncio.to_thread(run))
        writes, due = [], time.perf_counter()
        while not working.done():
            writes.append(asyncio.create_task(_put(channel, due)))
            due += 1 / WRITES_PER_SECOND
            await asyncio.sleep(due - time.perf_counter())
        outcomes = [await each for each in writes]
    latencies = sorted(each for each in outcomes if isinstance(each, float))
    errors = Counter(each for each in outcomes if isinstance(each, str))
    for error, count in errors.most_common():
        print(f"{count} writes failed with {error}", file=sys.stderr)
    if not latencies:
        raise LocalClusterError("no write succeeded")
    return working.result() | {
        "p99 ms": 1000 * latencies[len(latencies) * 99 // 100],
        "slowest write ms": 1000 * latencies[-1],
        "failed writes": errors.total(),
    }


def _restart(cluster: RowsCluster, name: str) -> dict[str, float]:
    """Measures the time until a killed node has its state again, and checks that it needed no restore."""
    index = cluster.wait_until_equal()
    cluster.kill(name)
    log = cluster.nodes[name].log
    log_size = log.stat().st_size
    started = time.perf_counter()
    cluster.start(name)
    cluster.wait_until_applied(name, index)
    seconds = time.perf_counter() - started
    # After a restore, the node would log "restored from snapshot" instead.
    cluster.wait_for(lambda: b"verified snapshot" in log.read_bytes()[log_size:], f"{name} starts without a restore")
    return {"s": seconds}


@contextlib.contextmanager
def _peaks(cluster: RowsCluster) -> Iterator[dict[str, float]]:
    """Samples memory and disk usage during the block. Yields a dict with the highest values of any node."""
    peaks: dict[str, float] = {}
    finished = threading.Event()

    def sample() -> None:
        _require_running(cluster)
        for node in cluster.nodes.values():
            usage = {
                "peak anonymous MiB": memory_mib(node, "RssAnon"),
                "peak WAL MiB": (cluster.directory / node.name / "disk-fsm/state.db-wal").stat().st_size / 2**20,
                "peak disk MiB": _disk_mib(cluster.directory / node.name),
            }
            for name, value in usage.items():
                peaks[name] = max(value, peaks.get(name, 0))

    def keep_sampling() -> None:
        while not finished.wait(SAMPLE_INTERVAL):
            sample()
        sample()

    with ThreadPoolExecutor(1) as thread:
        sampling = thread.submit(keep_sampling)
        try:
            yield peaks
        finally:
            finished.set()
            sampling.result()


def _disk_mib(directory: Path) -> float:
    blocks = {}  # By inode, since the history has hard links to a snapshot.
    for parent, _, files in os.walk(directory):
        for file in files:
            with contextlib.suppress(FileNotFoundError):  # The node has just deleted it.
                status = Path(parent, file).stat()
                blocks[status.st_ino] = status.st_blocks
    return sum(blocks.values()) * 512 / 2**20
