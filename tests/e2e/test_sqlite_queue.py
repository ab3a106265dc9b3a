"""Runs examples/sqlite_queue with its Python worker. tests/polyglot has the other languages, and more faults."""

import subprocess
import sys
import time
from contextlib import ExitStack

import grpc
import pytest

from pyraft_lite.testing import LocalCluster
from tests.support.job_queue import EXAMPLE, SERVER, TIMEOUT, Worker, connect, counts, history, pb, submit

PLANS = """
import sqlite3, store, jobs_pb2 as pb

db = sqlite3.connect(":memory:")
db.executescript(store.Store.migrations[0])

def steps_of_a_job(backlog):
    for number in range(backlog):
        store.submit(db, pb.NewJob(key=f"{backlog} {number}", run_at=2**35 * (number % 2), priority=number % 7))
    steps = []
    db.set_progress_handler(lambda: steps.append(None), 1)
    store.submit(db, pb.NewJob(key=str(backlog)))
    store.heartbeat(db, lease := store.claim(db, "worker", 30).lease, 30)
    store.payload_of(db, lease)
    store.complete(db, lease)
    store.advance(db)
    store.count_ready(db)
    db.set_progress_handler(None, 1)
    return len(steps)

print(steps_of_a_job(300), steps_of_a_job(5000))
"""


def run_in_example(*arguments):
    command = [sys.executable, *arguments]
    result = subprocess.run(command, cwd=EXAMPLE, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_tests_of_the_example_pass():
    assert "6 passed" in run_in_example("-m", "pytest", "-q", "-p", "no:cacheprovider", "test_queue.py")


def test_the_work_for_a_job_does_not_grow_with_the_backlog():
    small, large = map(int, run_in_example("-c", PLANS).split())
    assert large < 1.1 * small


def test_workers_complete_each_job_once_across_a_crash(tmp_path):
    keys = [str(number) for number in range(100)]
    with LocalCluster(SERVER, tmp_path) as cluster, connect(cluster) as queue, ExitStack() as stack:
        workers = [stack.enter_context(Worker("python", cluster.addresses)) for _ in range(2)]
        for key in keys:
            submit(queue, key, "30")
        cluster.wait_for(lambda: workers[0].lines or workers[1].lines, "a job is done")
        cluster.kill(cluster.leader())
        cluster.wait_for(lambda: len(workers[0].lines + workers[1].lines) >= len(keys), "all jobs are done")
        assert history(queue) == {key: ["submitted", "claimed", "completed"] for key in keys}
    assert sorted(workers[0].lines + workers[1].lines) == sorted(f"done {key}" for key in keys)


def test_a_job_wakes_one_worker_at_a_time_until_it_is_claimed(tmp_path):
    with LocalCluster(SERVER, tmp_path, size=1) as cluster, connect(cluster) as queue:
        streams = [queue.WaitForJob(pb.Empty(), timeout=TIMEOUT) for _ in range(21)]
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            list(queue.WaitForJob(pb.Empty(), timeout=1))
        assert not any(each.done() for each in streams)
        began = time.monotonic()
        submit(queue, "unclaimed")
        assert [len(list(each)) for each in streams] == [1] * 21
        assert time.monotonic() - began >= 20 * 0.045


def test_invalid_jobs_are_rejected_with_the_valid_form(tmp_path):
    with LocalCluster(SERVER, tmp_path, size=1) as cluster, connect(cluster) as queue:
        for job, problem in (
            (pb.NewJob(), "must have 1 to 200"),
            (pb.NewJob(key="k" * 201), "must have 1 to 200"),
            (pb.NewJob(key="k", payload=bytes(1_000_001)), "the limit is 1000000"),
            (pb.NewJob(key="k", run_at=1_800_000_000_000), "must be a Unix time in seconds"),
        ):
            with pytest.raises(grpc.RpcError, match=f"(?s)INVALID_ARGUMENT.*{problem}"):
                queue.Submit(job, timeout=TIMEOUT)
        assert counts(queue) == {}
