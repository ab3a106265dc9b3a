"""Tests of the transactions without a node, and of three real nodes."""

import uuid
from pathlib import Path

import pytest

import jobs_pb2 as pb
import store
from jobs_pb2_grpc import QueueStub
from pyraft_lite import CallError, grpcio_channel
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster

SERVER = Path(__file__).with_name("server.py")
LEASE = 30


@pytest.fixture
def database():
    with LocalDatabase(store.Store()) as database:
        yield database


def let_pass(database, seconds):
    """Advances the time of the log, which is in nanoseconds, and runs the leader's jobs."""
    database.time += seconds * 1_000_000_000
    while database.transaction(store.advance) | database.transaction(store.prune_events):
        pass


def submit(database, key, **fields):
    return database.transaction(store.submit, pb.NewJob(key=key, **fields))


def claim(database):
    return database.transaction(store.claim, "tester", LEASE)


def counts(database):
    return dict(database.read(store.stats).jobs)


def events(database):
    return [event.kind for _, event in database.read(lambda db: store.page_at(db, b"")) if event.kind]


def test_a_key_names_one_job_until_it_is_pruned(database):
    first = submit(database, "mail", payload=b"first")
    assert submit(database, "mail", payload=b"second") == first
    lease = claim(database).lease
    assert database.read(lambda db: store.payload_of(db, lease)) == b"first"
    database.transaction(store.complete, lease)
    let_pass(database, store.RETENTION - 1)
    assert (submit(database, "mail"), counts(database)) == (first, {"done": 1})
    let_pass(database, 1)
    assert submit(database, "mail") != first


def test_jobs_run_by_priority_and_age_but_not_before_their_time(database):
    submit(database, "later", priority=9, run_at=database.transaction(store.log_time) + 60)
    for key, priority in ("old", 0), ("urgent", 1), ("new", 0):
        submit(database, key, priority=priority)
    let_pass(database, 59)
    assert [claim(database).key for _ in range(4)] == ["urgent", "old", "new", ""]
    let_pass(database, 1)
    assert claim(database).key == "later"


def test_a_lease_lasts_while_its_heartbeats_do(database):
    submit(database, "mail")
    lease = claim(database).lease
    let_pass(database, LEASE)
    database.transaction(store.heartbeat, lease, LEASE)
    let_pass(database, LEASE)
    assert counts(database) == {"leased": 1}
    let_pass(database, 1)
    assert counts(database) == {"waiting": 1}

    let_pass(database, 2)
    second = claim(database)
    assert (second.attempt, database.read(lambda db: store.payload_of(db, lease))) == (2, None)
    for function, *arguments in [store.heartbeat, LEASE], [store.complete], [store.fail, "late"]:
        with pytest.raises(CallError, match="ABORTED"):
            database.transaction(function, lease, *arguments)
    database.transaction(store.complete, second.lease)
    with pytest.raises(CallError, match="ABORTED"):
        database.transaction(store.complete, second.lease)
    assert events(database) == ["submitted", "claimed", "expired", "claimed", "completed"]


def test_a_failing_job_backs_off_dies_and_can_be_revived(database):
    submit(database, "mail", payload=b"hello")
    with pytest.raises(CallError, match="is ready, not dead"):
        database.transaction(store.revive, "mail")
    for attempt in range(1, store.MAX_ATTEMPTS + 1):
        database.transaction(store.fail, claim(database).lease, "no route")
        let_pass(database, 2 ** (attempt - 1) - 1)
        assert not claim(database).HasField("lease")
        let_pass(database, 2 ** (attempt - 1) + 1)
    assert events(database)[-2:] == ["failed", "dead"]
    let_pass(database, store.RETENTION)
    assert database.query("SELECT state, error FROM jobs") == [("dead", "no route")]

    database.transaction(store.revive, "mail")
    job = claim(database)
    assert (job.attempt, database.read(lambda db: store.payload_of(db, job.lease))) == (1, b"hello")


def test_pruning_keeps_recent_events_and_the_last_old_one(database):
    for number in range(store.BATCH + 50):
        submit(database, str(number))
        database.transaction(store.complete, claim(database).lease)
    let_pass(database, 1)
    submit(database, "recent")
    let_pass(database, store.RETENTION - 1)
    assert (counts(database), events(database)) == ({"ready": 1}, ["completed", "submitted"])
    assert database.query("SELECT count(*) FROM payloads") == [(1,)]


def test_retries_after_a_crash_claim_and_complete_a_job_once(tmp_path):
    claiming, completing = ([("raft-request-id", str(uuid.uuid4()))] for _ in range(2))
    with LocalCluster(SERVER, tmp_path) as cluster, grpcio_channel(cluster.addresses) as channel:
        queue = QueueStub(channel)
        waiting = queue.WaitForJob(pb.Empty(), timeout=60)
        for key in "first", "second":
            queue.Submit(pb.NewJob(key=key, payload=b"hello"), timeout=60)
        assert len(list(waiting)) == 1
        job = queue.Claim(pb.Worker(), metadata=claiming, timeout=60)
        cluster.kill(cluster.leader())
        assert queue.Claim(pb.Worker(), metadata=claiming, timeout=60) == job
        assert (job.key, job.payload) == ("first", b"hello")
        for _ in range(2):
            queue.Complete(job.lease, metadata=completing, timeout=60)
        assert queue.GetStats(pb.Empty(), timeout=60).jobs == {"done": 1, "ready": 1}
