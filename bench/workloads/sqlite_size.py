"""Restart time, memory, disk space and write latency of ``examples/sqlite_kv`` with a large state."""

import asyncio
import contextlib
import os
import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.report.results import Measurement
from bench.systems.processes import memory_mib
from bench.workloads.sqlite_kv import AUTHORIZATION, SqliteCluster
from examples.sqlite_kv.kv_pb2 import PutRequest
from pyraft_lite import CallError, LeaderChannel
from pyraft_lite.testing.processes import LocalClusterError

SIZES = {"100 MB": 10**8, "1 GB": 10**9}
VALUE_BYTES = 10_000
FILLERS = 32
WRITE_PAUSE = 0.005
WRITE_TIMEOUT = 60.0
SAMPLE_INTERVAL = 0.1

SNAPSHOTS = 4
"""The disk usage peaks during each, while the previous one still exists."""


def sqlite_size(system: type[SqliteCluster], directory: Path, _seconds: float) -> Iterator[Measurement]:
    """Fills a cluster to each size, takes snapshots on the leader under writes, and then kills and restarts it."""
    with system(directory) as cluster:
        cluster.form()
        filled = 0
        for case, size in SIZES.items():
            keys = size // VALUE_BYTES
            with _peaks(cluster) as peaks:
                asyncio.run(_fill(cluster, range(filled, keys)))
                cluster.wait_until_equal()
                leader = cluster.leader()
                snapshots = asyncio.run(_snapshots_under_writes(cluster, leader, keys))
            filled = keys
            disk = {"disk MiB": _disk_mib(directory / leader)}
            restart = _restart(cluster, leader)
            peaks["peak resident MiB"] = max(peaks["peak resident MiB"], memory_mib(cluster.nodes[leader], "VmHWM"))
            yield case, restart | peaks | disk | snapshots


async def _put(channel: LeaderChannel, key: int) -> None:
    request = PutRequest(key=f"{key:08}", value=os.urandom(VALUE_BYTES))
    put = channel.unary_unary("/kv.v1.KeyValue/Put")
    try:
        await put(request.SerializeToString(), metadata=[("authorization", AUTHORIZATION)], timeout=WRITE_TIMEOUT)
    except CallError as error:
        raise LocalClusterError(f"Put failed: {error}") from error


async def _fill(cluster: SqliteCluster, keys: Sequence[int]) -> None:
    remaining = iter(keys)

    async def write() -> None:
        for key in remaining:
            await _put(channel, key)

    async with LeaderChannel(cluster.addresses) as channel:
        await asyncio.gather(*(write() for _ in range(FILLERS)))


async def _snapshots_under_writes(cluster: SqliteCluster, leader: str, keys: int) -> dict[str, float]:
    latencies = []
    async with LeaderChannel(cluster.addresses) as channel:
        await _put(channel, 0)  # Connects.
        started = time.perf_counter()
        for _ in range(SNAPSHOTS):
            snapshot = asyncio.create_task(asyncio.to_thread(cluster.operate, leader, "Snapshot"))
            while not snapshot.done():
                sent = time.perf_counter()
                await _put(channel, random.randrange(keys))
                latencies.append(time.perf_counter() - sent)
                await asyncio.sleep(WRITE_PAUSE)
            await snapshot
        return {"snapshot s": (time.perf_counter() - started) / SNAPSHOTS, "slowest write ms": 1000 * max(latencies)}


def _restart(cluster: SqliteCluster, name: str) -> dict[str, float]:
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
    return {"restart s": seconds}


@contextlib.contextmanager
def _peaks(cluster: SqliteCluster) -> Iterator[dict[str, float]]:
    """Samples memory and disk usage during the block. Yields a dict with the highest values of any node."""
    peaks: dict[str, float] = {}
    finished = threading.Event()

    def sample() -> None:
        for node in cluster.nodes.values():
            if not node.is_running:
                raise LocalClusterError(f"{node.name} exited:\n{node.log.read_text()}")
            usage = {
                "peak resident MiB": memory_mib(node, "VmHWM"),
                "peak anonymous MiB": memory_mib(node, "RssAnon"),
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
    blocks = 0
    for parent, _, files in os.walk(directory):
        for file in files:
            with contextlib.suppress(FileNotFoundError):  # The node has just deleted it.
                blocks += Path(parent, file).stat().st_blocks
    return blocks * 512 / 2**20
