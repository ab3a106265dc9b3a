"""Tests of the state machine without a node, and of three real nodes."""

import asyncio
import io
import time
import uuid
from pathlib import Path

import grpc
import pytest

import locks_pb2 as pb
from client import keep_alive
from database import Database
from locks_pb2_grpc import LocksStub
from pyraft_lite import Deduplicated, Entry, EntryType, LeaderChannel, grpcio_channel
from pyraft_lite.testing import LocalCluster, check_fsm
from tables import MAX_KEY_BYTES, SECOND

SERVER = Path(__file__).with_name("server.py")
GRANT = pb.GrantRequest(ttl_seconds=5)
RESTORE_BATCH = 1000


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr("database.RESTORE_BATCH", RESTORE_BATCH)


def new_request_id():
    return [("raft-request-id", str(uuid.uuid4()))]


def entry(index, second, term=1, **kind):
    return Entry(index, term, EntryType.COMMAND, pb.Command(**kind).SerializeToString(), b"%d" % index, second * SECOND)


def records(database):
    with database.read() as tables:
        return list(tables.records())


@pytest.fixture
def database(tmp_path):
    database = Database()
    database.open(tmp_path)
    database.apply_batch([entry(1, 0, grant=GRANT), entry(2, 0, acquire=pb.LockRequest(key="a", lease=1))], "mark")
    yield database
    database.close()


def test_the_state_machine_survives_snapshots_restarts_and_crashes():
    commands = [
        entry(1, 0, grant=GRANT),
        entry(2, 1, grant=GRANT),
        entry(3, 1, acquire=pb.LockRequest(key="a", lease=1)),
        entry(4, 1, acquire=pb.LockRequest(key="a", lease=2)),
        entry(5, 2, renew=pb.LeaseRequest(lease=2)),
        entry(6, 6, acquire=pb.LockRequest(key="a", lease=2)),
        entry(7, 60, term=2, release=pb.LockRequest(key="a", lease=2)),
        entry(8, 60, term=2, revoke=pb.LeaseRequest(lease=2)),
    ]
    check_fsm(lambda: Deduplicated(Database()), [*commands, *commands], state=records)


@pytest.mark.parametrize(("second", "term", "token"), [(4, 1, 2), (5, 1, 0), (60, 2, 2)])
def test_a_lease_expires_unless_the_leader_is_new(database, second, term, token):
    database.apply_batch([entry(3, second, term, tick=True)], "mark")
    with database.read() as tables:
        assert tables.lock("a").token == token


def test_an_invalid_command_stops_no_node(database):
    sizes = MAX_KEY_BYTES, MAX_KEY_BYTES + 1, 0
    commands = [entry(3, 1, acquire=pb.LockRequest(key="k" * size, lease=1)) for size in sizes]
    longest, *rejections = database.apply_batch([*commands, Entry(4, 1, EntryType.COMMAND, b"hello")], "mark")
    assert longest.token == 3
    assert [type(each) for each in rejections] == [str, str, str]


def test_the_last_of_two_imported_records_counts(database):
    leases = b'["lease", 7, 5, 1]\n["lease", 8, 5, 2]\n["lease", 7, 5, %d]\n' % (60 * SECOND)
    database.restore(io.BytesIO(b'["term", 1]\n' + leases + b'["lock", "a", 8, 1]\n["lock", "a", 7, 2]'), "mark")
    with database.read() as tables:
        assert tables.first_expired(SECOND) == 8
    database.apply_batch([entry(9, 1, tick=True)], "mark")
    with database.read() as tables:
        assert (tables.first_expired(SECOND), tables.lock("a").lease) == (None, 7)


@pytest.mark.parametrize(
    "line",
    [
        b'["lease", -1, 5, 0]',
        b'["lease", 1, 0, 0]',
        b'["lease", 1, 4294967296, 0]',
        b'["lock", "b", 1, -1]',
        b'["lock", "b", true, 1]',
    ],
)
def test_an_invalid_record_is_named_and_changes_nothing(database, tmp_path, line):
    before = records(database)
    valid = b"".join(b'["lock", "%d", 1, 1]\n' % number for number in range(RESTORE_BATCH))
    with pytest.raises(ValueError, match=f"line {RESTORE_BATCH + 1} is not a record"):
        database.restore(io.BytesIO(valid + line), "new mark")
    database.close()
    assert (database.open(tmp_path), records(database)) == ("mark", before)
    database.restore(io.BytesIO(b'["term", 3]'), "new mark")
    database.close()
    assert (database.open(tmp_path), records(database)) == ("new mark", [b'["term", 3]'])


def test_a_restore_commits_in_batches_that_readers_do_not_see(database, tmp_path):
    before = records(database)

    def lines():
        yield from (b'["lock", "%0400d", 1, 1]' % number for number in range(2 * RESTORE_BATCH))
        assert (tmp_path / "data.mdb").stat().st_size > 400 * RESTORE_BATCH
        assert records(database) == before

    snapshot = database.snapshot()
    database.restore(lines(), "mark")
    assert len(records(database)) == 2 * RESTORE_BATCH
    assert [record for _, record in snapshot.content()] == before
    snapshot.release()


def test_a_lock_outlasts_a_lost_quorum_but_not_its_holder(tmp_path):
    with LocalCluster(SERVER, tmp_path) as cluster, grpcio_channel(cluster.addresses) as channel:
        stub = LocksStub(channel)
        metadata = new_request_id()
        lease = stub.Grant(GRANT, metadata=metadata, timeout=60)
        assert stub.Grant(GRANT, metadata=metadata, timeout=60) == lease  # This fails without Deduplicated.
        lock = stub.Acquire(pb.LockRequest(key="printer", lease=lease.id), metadata=new_request_id(), timeout=60)
        lost = [cluster.leader(), next(name for name in "abc" if name != cluster.leader())]
        for name in lost:
            cluster.kill(name)
        time.sleep(6)
        cluster.start(lost[0])  # The quorum is back, so the lease runs again.
        assert list(stub.KeepAlive(iter([pb.LeaseRequest(lease=lease.id)]), timeout=60, wait_for_ready=True)) == [lease]
        assert stub.GetLock(pb.KeyRequest(key="printer"), timeout=60) == lock
        with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
            stub.GetLock(pb.KeyRequest(key="k" * 600), timeout=60)
        deadline = time.monotonic() + 60
        while stub.GetLock(pb.KeyRequest(key="printer"), timeout=60).lease:
            assert time.monotonic() < deadline, "the lease has not expired"
            time.sleep(0.1)


def test_a_holder_keeps_trying_while_no_node_leads(tmp_path):
    async def hold_through_an_outage(cluster):
        async with LeaderChannel(cluster.addresses, request_ids=True) as channel:
            stub = LocksStub(channel)
            lease = await stub.Grant(pb.GrantRequest(ttl_seconds=1), timeout=60)
            for name in "abc":
                cluster.kill(name)
            await asyncio.wait_for(keep_alive(stub, lease), 3)

    with LocalCluster(SERVER, tmp_path) as cluster, pytest.raises(TimeoutError):
        asyncio.run(hold_through_an_outage(cluster))
