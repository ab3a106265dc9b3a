"""Whole jobs of ``examples/sqlite_queue``, on nodes that have the secret."""

import asyncio
import os
import sqlite3
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from bench.systems.clusters import BenchCluster
from bench.systems.processes import cpu_seconds
from bench.workloads.calls import Results, Systems
from bench.workloads.slices import Figures, alternate, live_clusters
from pyraft_lite import LeaderChannel, run_process
from pyraft_lite.admin.secret import write_secret
from tests.support.job_queue import EXAMPLE, SERVER, TIMEOUT, QueueStub, pb

with patch.object(sys, "path", [str(EXAMPLE), *sys.path]):
    import store
    from worker import STREAM_TIMEOUT, wait_for_job

SMALL = 100

CASES = {
    "100 B, 1 worker": (SMALL, 1),
    "100 B, 64 workers": (SMALL, 64),
    "100 kB, 1 worker": (100_000, 1),
    "100 kB, 64 workers": (100_000, 64),
}
"""The bytes of a payload, and the number of workers."""

IDLE_CASES = {"idle, no worker": 0, "idle, 64 workers": 64}


class QueueCluster(BenchCluster):
    """Nodes of the example with default settings. They start with ``backlog`` ready jobs, and keep that many."""

    title, backlog = "no backlog", 0
    program = (sys.executable, str(SERVER))

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._secret = directory / "secret"
        write_secret(self._secret)

    def environment(self) -> AbstractContextManager[object]:
        return patch.dict(os.environ, RAFT_TLS_SECRET_FILE=str(self._secret))

    def form(self) -> None:
        file = self.directory / "backlog.db"
        with closing(sqlite3.connect(file)) as db, db:
            db.executescript(store.Store.migrations[0])
            for _ in range(self.backlog):
                store.submit(db, _new_job(_payload(SMALL)))
        for name in self.nodes:
            self.launch(name, "--peers", self.addresses, "--restore", str(file))
        for name in self.nodes:
            self.wait_until_serving(name)
        self.leader()


class MediumBacklog(QueueCluster):
    title, backlog = "backlog of 10,000", 10_000


class LargeBacklog(QueueCluster):
    title, backlog = "backlog of 100,000", 100_000


def job_queue(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures jobs, and workers that wait for one. Clusters with a backlog get only small payloads."""
    with live_clusters(systems, directory) as clusters:
        without_backlog = [each for each in clusters if isinstance(each, QueueCluster) and not each.backlog]
        for case, workers in IDLE_CASES.items():
            for cluster in without_backlog:
                with cluster.environment():
                    yield cluster.title, (case, run_process(_wait(cluster, workers)))
        for case, (size, workers) in CASES.items():
            active = clusters if size == SMALL else without_backlog
            yield from alternate(case, active, seconds, partial(_measure_slice, size, workers))


def _payload(size: int) -> bytes:
    """Returns text that compresses to about half of its size."""
    return os.urandom(size // 2).hex().encode()


def _new_job(payload: bytes) -> pb.NewJob:
    return pb.NewJob(key=uuid.uuid4().hex, payload=payload)


def _measure_slice(size: int, workers: int, cluster: BenchCluster, seconds: float) -> Figures:
    return run_process(_work(cluster, _payload(size), workers, seconds))


async def _work(cluster: BenchCluster, payload: bytes, workers: int, seconds: float) -> Figures:
    """Each worker submits a job, claims the oldest one, and completes that."""

    async def keep_working() -> int:
        jobs = 0
        while time.monotonic() < began + seconds:
            await queue.Submit(_new_job(payload), timeout=TIMEOUT)
            job = await queue.Claim(pb.Worker(name="bench"), timeout=TIMEOUT)
            await queue.Complete(job.lease, timeout=TIMEOUT)
            jobs += 1
        return jobs

    async with LeaderChannel(cluster.addresses, request_ids=True) as channel:
        queue = QueueStub(channel)
        await channel.channel_ready()
        with _cpu_milliseconds(cluster) as used:
            began = time.monotonic()
            jobs = sum(await asyncio.gather(*(keep_working() for _ in range(workers))))
            rate = jobs / (time.monotonic() - began)
    return {"jobs/s": rate, **{f"{role} CPU ms/job": each / jobs for role, each in used.items()}}


async def _wait(cluster: BenchCluster, workers: int) -> Figures:
    """Lasts for as long as a worker's stream, so that each worker opens one."""
    async with LeaderChannel(cluster.addresses) as channel, asyncio.TaskGroup() as group:
        waiting = [group.create_task(wait_for_job(QueueStub(channel))) for _ in range(workers)]
        await asyncio.sleep(1)
        with _cpu_milliseconds(cluster) as used:
            await asyncio.sleep(STREAM_TIMEOUT)
        for each in waiting:
            each.cancel()
    return {f"{role} CPU ms/s": each / STREAM_TIMEOUT for role, each in used.items()}


@contextmanager
def _cpu_milliseconds(cluster: BenchCluster) -> Iterator[Figures]:
    """Yields a dictionary, which then receives the CPU time of the leader, and the mean of the followers."""
    leader, used = cluster.leader(), Figures()
    before = {name: cpu_seconds(node) for name, node in cluster.nodes.items()}
    yield used
    spent = {name: 1000 * (cpu_seconds(node) - before[name]) for name, node in cluster.nodes.items()}
    used["leader"] = spent.pop(leader)
    used["follower"] = sum(spent.values()) / len(spent)
