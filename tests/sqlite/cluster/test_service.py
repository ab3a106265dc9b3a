"""Real nodes with a SqliteFSM, in this process."""

import asyncio
import sqlite3
import threading
import time
from contextlib import closing

import grpc
import pytest

from pyraft_lite import Node, NotLeaderError, State
from pyraft_lite.core.errors import ShutdownError, StorageError
from pyraft_lite.sqlite import CommandFailedError
from pyraft_lite.sqlite.cluster import upkeep
from pyraft_lite.sqlite.machine.machine import SqliteMachine
from pyraft_lite.storage.backups import open_backup
from tests.node.scripted_raft import run
from tests.parity.servers import call
from tests.sqlite.stores import ENDLESS, FAMILY, Scripts, script, zero_page
from tests.support.timing import WAIT_TIMEOUT, until

ADDED = "ALTER TABLE parent ADD COLUMN added"
UNIQUE = "CREATE UNIQUE INDEX one ON child (parent)"


async def test_a_follower_forwards_and_a_failure_becomes_failed_precondition(cluster):
    await cluster.form("ab")
    follower, insert = cluster.stores["b"], "INSERT INTO parent VALUES (1, 'a') RETURNING name"
    await until(lambda: cluster.nodes["b"].raft.leader.address)
    assert (await call(cluster.addresses["b"], text=insert))["responses"] == ["[[('a',)]]"]
    rejected = await call(cluster.addresses["b"], text=insert)
    assert rejected["raised"] is grpc.StatusCode.FAILED_PRECONDITION
    assert "IntegrityError: UNIQUE constraint failed: parent" in str(rejected)
    for operation in (follower.submit(b""), follower.query("SELECT 1")):
        with pytest.raises(NotLeaderError):
            await operation
    await cluster.nodes["b"].raft.wait_applied(cluster.nodes["a"].raft.applied_index)
    assert await follower.query("SELECT name FROM parent WHERE id = :id", {"id": 1}, local=True) == [("a",)]
    assert isinstance((await cluster.nodes["a"].raft.apply(b"hi")).response, tuple)
    assert await asyncio.to_thread(asyncio.run, cluster.stores["a"].query("SELECT 1")) == [(1,)]
    assert (await run("raftadmin", cluster.addresses["a"], "verify"))[0] == 0


async def test_a_new_leader_takes_no_call_on_an_old_schema(cluster):
    store = await cluster.start("a", FAMILY, ADDED, "")
    raft = cluster.nodes["a"].raft
    while raft.state is not State.LEADER:  # noqa: ASYNC110  # The very first moment matters.
        await asyncio.sleep(0)
    assert store.version == 1
    first = store.submit(script("SELECT added FROM parent")), store.query("SELECT added FROM parent", local=True)
    assert await asyncio.gather(*first) == [b"[[]]", []]
    assert store.version == 3


async def test_a_method_starts_only_after_the_migrations_of_a_new_leader(cluster, monkeypatch):
    may_continue, trial = threading.Event(), SqliteMachine.try_migration
    monkeypatch.setattr(
        SqliteMachine, "try_migration", lambda *given: may_continue.wait(WAIT_TIMEOUT) and trial(*given)
    )
    store = await cluster.form("a", FAMILY, ADDED)
    assert (await call(cluster.addresses["a"], timeout=0.3))["raised"] is grpc.StatusCode.DEADLINE_EXCEEDED
    may_continue.set()
    assert (await call(cluster.addresses["a"], text="SELECT added FROM parent"))["responses"] == ["[[]]"]
    assert store.versions_in_calls == {2}


async def test_a_migration_waits_for_all_members_and_holds_no_calls(cluster):
    await cluster.form("abc")
    await cluster.restart("c", FAMILY, ADDED)
    await cluster.wait_for_verdict("healthy, tolerates 1 failure; migration 2 waits for a and b")
    await cluster.restart("c")  # A rollback is still possible.
    await cluster.stop("c")
    for name in "ab":
        await cluster.restart(name, FAMILY, ADDED)
    await cluster.wait_for_verdict("migration 2 waits for c")
    store = cluster.stores[await cluster.leader()]
    assert (await store.submit(script("SELECT 1")), store.version) == (b"[[(1,)]]", 1)
    await cluster.start("c", FAMILY, ADDED)
    await until(lambda: {each.version for each in cluster.stores.values()} == {2})
    await cluster.stop("c")
    with pytest.raises(StorageError, match="the data has had migration 2"):
        await cluster.start("c")


async def test_a_failed_migration_shows_until_its_fix_is_deployed(cluster, caplog):
    store = await cluster.form("a")
    await store.submit(script("INSERT INTO parent (id) VALUES (1)", "INSERT INTO child (parent) VALUES (1), (1)"))
    store = await cluster.restart("a", FAMILY, UNIQUE)
    status = await cluster.wait_for_verdict("migration 2 has failed with IntegrityError; see the log of a")
    assert "UNIQUE constraint failed: child" in caplog.text
    assert status.verdict.startswith("degraded") and status.only_application_trouble  # noqa: PT018
    last_index = cluster.nodes["a"].raft.last_index
    await asyncio.sleep(1.2)
    assert await store.query("SELECT count(*) FROM child") == [(2,)]
    assert cluster.nodes["a"].raft.last_index == last_index
    store = await cluster.restart("a", FAMILY, f"DELETE FROM child WHERE id > 1; {UNIQUE}")
    await cluster.wait_for_verdict("healthy")
    assert (await store.query("SELECT count(*) FROM child"), store.version) == ([(1,)], 2)


async def test_a_corrected_migration_waits_for_the_members_with_the_failed_one(cluster):
    await cluster.form("a", FAMILY, "DROP TABLE missing")
    await cluster.start("b", FAMILY, "DROP TABLE missing")
    await cluster.nodes["a"].raft.add_nonvoter("b", cluster.addresses["b"])
    store = await cluster.restart("a", FAMILY, ADDED)
    await cluster.leader()
    await cluster.wait_for_verdict("migration 2 waits for b to have the same script")
    assert (await store.query("SELECT 1"), store.version) == ([(1,)], 1)
    await cluster.restart("b", FAMILY, f"{ADDED}; -- A remark.")
    await until(lambda: store.version == 2)


def with_fold(db):
    db.create_function("fold", 1, str.casefold, deterministic=True)


async def test_a_failed_migration_stays_out_of_the_log_and_waits_for_a_missing_function(cluster, monkeypatch):
    scripts = FAMILY, "CREATE INDEX folded ON parent (fold(name))"
    await cluster.form("a", *scripts)
    await cluster.wait_for_verdict("migration 2 has failed with OperationalError")
    assert not any(each.extensions for each in cluster.nodes["a"].raft.read_log(1, 100, 10_000))
    await cluster.start("b", *scripts)
    await cluster.nodes["a"].raft.add_nonvoter("b", cluster.addresses["b"])
    monkeypatch.setattr(Scripts, "configure", staticmethod(with_fold))
    await cluster.restart("a", *scripts)
    await cluster.leader()
    await cluster.wait_for_verdict("migration 2 waits for b to have the same script and SQL functions as a")
    store = await cluster.restart("b", *scripts)
    await until(lambda: store.version == 2)


def hold_trials(monkeypatch):
    """Returns an event that a trial sets at its start, and one for which it then waits."""
    has_started, may_continue, try_migration = threading.Event(), threading.Event(), SqliteMachine.try_migration

    def try_slowly(*given):
        has_started.set()
        assert may_continue.wait(WAIT_TIMEOUT)
        return try_migration(*given)

    monkeypatch.setattr(SqliteMachine, "try_migration", try_slowly)
    return has_started, may_continue


@pytest.mark.parametrize("bypasses", [False, True])
async def test_a_command_during_the_trial_cannot_make_the_logged_migration_fail(cluster, monkeypatch, bypasses):
    await cluster.form("a")
    await cluster.start("b")
    await cluster.nodes["a"].raft.add_nonvoter("b", cluster.addresses["b"])
    store = await cluster.restart("a", FAMILY, UNIQUE)
    await cluster.leader()
    await store.submit(script("INSERT INTO parent (id) VALUES (1)", "INSERT INTO child (parent) VALUES (1)"))
    has_started, may_continue = hold_trials(monkeypatch)
    await cluster.restart("b", FAMILY, UNIQUE)
    await until(has_started.is_set)
    send = cluster.nodes["a"].raft.apply if bypasses else store.submit
    duplicate = asyncio.create_task(send(script("INSERT INTO child (parent) VALUES (1)")))
    await asyncio.sleep(0.05)
    may_continue.set()
    if bypasses:
        await duplicate
        await cluster.wait_for_verdict("migration 2 has failed with IntegrityError")
    else:
        with pytest.raises(CommandFailedError, match="UNIQUE"):
            await duplicate
    assert store.version == (1 if bypasses else 2)


async def test_commands_that_keep_voiding_the_trial_fail_the_migration_and_release_the_calls(
    cluster, monkeypatch, caplog
):
    loop, try_migration = asyncio.get_running_loop(), SqliteMachine.try_migration

    async def bypass():
        commands.append(asyncio.create_task(cluster.nodes["a"].raft.apply(script("SELECT 1"))))
        await asyncio.sleep(0)

    def try_during_a_command(*given):
        asyncio.run_coroutine_threadsafe(bypass(), loop).result(WAIT_TIMEOUT)
        return try_migration(*given)

    commands = []
    monkeypatch.setattr(SqliteMachine, "try_migration", try_during_a_command)
    store = await cluster.form("a", FAMILY, ADDED)
    await cluster.wait_for_verdict("migration 2 has failed with RaftError")
    assert "commands keep arriving during its trial" in caplog.text
    assert (await store.submit(script("SELECT 2")), store.version) == (b"[[(2,)]]", 1)
    assert len(await asyncio.gather(*commands)) == 3


@pytest.mark.parametrize(("is_rolled_back", "version"), [(True, 1), (False, 2)])
async def test_a_rollback_during_the_trial_cancels_it_but_an_outage_does_not(
    cluster, monkeypatch, is_rolled_back, version
):
    await cluster.form("a")
    await cluster.start("b")
    await cluster.nodes["a"].raft.add_nonvoter("b", cluster.addresses["b"])
    store = await cluster.restart("a", FAMILY, ADDED)
    await cluster.leader()
    has_started, may_continue = hold_trials(monkeypatch)
    await cluster.restart("b", FAMILY, ADDED)
    await until(has_started.is_set)
    await cluster.stop("b")
    if is_rolled_back:
        await cluster.start("b")
        await until(lambda: cluster.nodes["b"].raft.leader.address)
    may_continue.set()
    assert (await store.submit(script("SELECT 1")), store.version) == (b"[[(1,)]]", version)


async def test_long_reads_neither_delay_short_ones_nor_outlast_their_callers(cluster):
    store = await cluster.form("a")
    for _ in range(3):  # More than there are threads.
        endless = [asyncio.create_task(store.query(ENDLESS)) for _ in range(4)]
        counts = await asyncio.gather(*(store.query("SELECT ?", (number,)) for number in range(200)))
        assert counts == [[(number,)] for number in range(200)]
        for each in endless:
            each.cancel()
    started = threading.Event()
    last = asyncio.create_task(store.read(lambda db: started.set() or db.execute(ENDLESS).fetchall()))
    await until(started.is_set)
    await cluster.stop("a")
    with pytest.raises(ShutdownError):
        await last


async def test_corruption_stays_on_its_node_and_the_runbook_rebuilds_it(cluster, tmp_path):
    store = await cluster.form("abc")
    await store.submit(script("INSERT INTO parent VALUES (1, 'needle')"))
    await cluster.nodes["b"].raft.wait_applied(cluster.nodes["a"].raft.applied_index)
    await cluster.nodes["b"].raft.snapshot()
    await cluster.stop("b")
    await cluster.stop("c")
    zero_page(tmp_path / "b/disk-fsm/state.db", b"needle")
    bad = await cluster.start("b")
    with pytest.raises(sqlite3.DatabaseError, match="malformed"):
        await bad.query("SELECT * FROM parent NOT INDEXED", local=True)
    await cluster.start("c")
    await cluster.wait_for_verdict("b cannot take a snapshot, so its log grows: its database is corrupt")
    await cluster.stop("c")
    code, _, errors = await run("raftadmin", cluster.addresses["a"], "backup", str(tmp_path / "backup"))
    assert (code, "holds the state of b" in errors) == (0, False), errors
    await cluster.stop("b")
    (tmp_path / "b/disk-fsm").rename(tmp_path / "corrupt")
    rebuilt = await cluster.start("b")
    assert await rebuilt.query("SELECT name FROM parent NOT INDEXED", local=True) == [("needle",)]


def snapshots_of(cluster, name):
    return sorted((cluster.directory / name / "snapshots").iterdir())


@pytest.mark.parametrize("file", ["state.bin", "meta.json"])
async def test_a_start_replaces_the_sole_snapshot_if_it_is_corrupt(cluster, file):
    store = await cluster.form("a")
    for number in range(3):
        await store.submit(script(f"INSERT INTO parent (id) VALUES ({number})"))
        await cluster.nodes["a"].raft.snapshot()
    await cluster.stop("a")
    (snapshot,) = snapshots_of(cluster, "a")
    (snapshot / file).write_bytes(b"corrupt")
    store = await cluster.start("a")
    await until(lambda: file == "meta.json" or not snapshot.exists())
    await cluster.stop("a")
    (cluster.directory / "a/disk-fsm").rename(cluster.directory / "moved")
    assert await (await cluster.start("a")).query("SELECT count(*) FROM parent", local=True) == [(3,)]


async def test_a_leader_replaces_a_corrupt_snapshot_that_a_follower_needs(cluster):
    store = await cluster.form("a")
    await store.submit(script("INSERT INTO parent (id) VALUES (1)"))
    await cluster.nodes["a"].raft.snapshot()
    (snapshots_of(cluster, "a")[0] / "state.bin").write_bytes(b"corrupt")
    follower = await cluster.start("b")
    await cluster.nodes["a"].raft.add_nonvoter("b", cluster.addresses["b"])
    await cluster.nodes["b"].raft.wait_applied(cluster.nodes["a"].raft.applied_index)
    assert await follower.query("SELECT id FROM parent", local=True) == [(1,)]


async def test_deleted_data_leaves_the_file_and_the_snapshot(cluster, monkeypatch):
    monkeypatch.setattr(upkeep, "MIN_GAIN", 500_000)
    store = await cluster.form("a")
    raft = cluster.nodes["a"].raft
    await store.submit(script("INSERT INTO parent VALUES (1, zeroblob(1000000))"))
    await raft.snapshot()
    await cluster.stop("a")  # Moves the row from the WAL to the file.
    store, file = await cluster.form("a"), cluster.directory / "a/disk-fsm/state.db"
    assert file.stat().st_size > 1_000_000
    await store.submit(script("DELETE FROM parent"))
    await until(lambda: max(cluster.nodes["a"].raft.internal.latest_snapshot.size, file.stat().st_size) < 100_000)


async def test_overlapping_reads_do_not_keep_the_wal_growing(cluster, monkeypatch):
    monkeypatch.setattr(upkeep, "LARGE_WAL", 500_000)
    monkeypatch.setattr(upkeep, "MAX_HOLD", WAIT_TIMEOUT)
    store, wal = await cluster.form("a"), cluster.directory / "a/disk-fsm/state.db-wal"

    async def keep_reading():
        while True:
            await store.read(lambda db: db.execute("SELECT count(*) FROM parent").fetchall() and time.sleep(0.1))

    readers = []
    for _ in range(4):
        readers.append(asyncio.create_task(keep_reading()))
        await asyncio.sleep(0.025)
    largest = 0
    async with asyncio.timeout(WAIT_TIMEOUT):
        while wal.stat().st_size >= largest:
            largest = wal.stat().st_size
            await store.submit(script("REPLACE INTO parent VALUES (1, zeroblob(10000))"))
            await asyncio.sleep(0.01)
    assert largest > 500_000
    assert not any(each.done() for each in readers)
    for each in readers:
        each.cancel()


async def test_a_minority_replica_keeps_its_good_snapshot(cluster):
    cluster.config = {"snapshot_interval": 0.05, "snapshot_threshold": 1}
    store = await cluster.form("abc")
    good, bad = cluster.nodes["b"].raft, cluster.nodes["c"].raft
    await bad.wait_applied(cluster.nodes["a"].raft.last_index)
    await bad.snapshot()
    with closing(sqlite3.connect(cluster.directory / "c/disk-fsm/state.db", timeout=WAIT_TIMEOUT)) as db, db:
        db.execute("INSERT INTO parent VALUES (1, 'by hand')")
    assert (await run("raftadmin", cluster.addresses["a"], "verify"))[0] == 3
    kept = bad.internal.latest_snapshot.index
    for _ in range(3):
        await store.submit(script("SELECT 1", f"SELECT '{'x' * 100_000}'"))
        await until(
            lambda: (last := good.internal.latest_snapshot) and last.index >= cluster.nodes["a"].raft.last_index - 1
        )
        await asyncio.sleep(0.2)
    assert bad.internal.latest_snapshot.index == kept
    assert await bad.snapshot()


async def test_a_plain_file_forms_a_cluster_and_a_backup_holds_one(cluster, tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript(f"{FAMILY} INSERT INTO parent VALUES (1, 'a')")
    store = await cluster.form("ab", FAMILY, ADDED, restore=tmp_path / "app.db")
    assert await store.query("SELECT * FROM parent") == [(1, "a", None)]
    assert (await run("raftadmin", cluster.addresses["a"], "verify"))[0] == 0
    assert (await run("raftadmin", cluster.addresses["a"], "backup", str(tmp_path / "backup")))[0] == 0
    with open_backup(tmp_path / "backup") as (_, state):
        (tmp_path / "exported.db").write_bytes(state.read())
    with closing(sqlite3.connect(tmp_path / "exported.db")) as db:
        assert db.execute("SELECT * FROM parent").fetchall() == [(1, "a", None)]


async def test_misuse_is_explained(cluster):
    with pytest.raises(TypeError, match=r"pass an instance, such as Scripts\(\)"):
        Node(cluster.options("a"), Scripts)
    with pytest.raises(ValueError, match="number of migrations"):
        Node(cluster.options("a", level=2), Scripts())
    with pytest.raises(RuntimeError, match="has no node"):
        await Scripts().submit(b"")
    store = await cluster.form("a")
    with pytest.raises(TypeError, match="request_id"):
        await store.submit(b"", "text")
    with pytest.raises(CommandFailedError, match="KeyError: 'on purpose'"):
        await store.submit(script("raise"))


@pytest.mark.essential
async def test_the_status_omits_a_value_that_a_failed_migration_quotes(cluster, caplog):
    store = await cluster.form("a")
    await store.submit(script("INSERT INTO parent (name) VALUES ('ada@example.com')"))
    await cluster.restart("a", FAMILY, "UPDATE parent SET name = json_extract('{}', name)")
    status = await cluster.wait_for_verdict("migration 2 has failed with OperationalError")
    assert "ada@example.com" not in str(status)
    assert "ada@example.com" in caplog.text
