"""Safeguards that matter only after a fault: a power failure, a lost quorum, an election or a corrupt replica."""

import asyncio
import os
import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest

from pyraft_lite import RaftError, State
from pyraft_lite.node.members import ask_other_members
from pyraft_lite.sqlite.cluster import migrator, upkeep
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.machine import SqliteMachine
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import FAMILY, Scripts, entries, opened, rows, run, save, script, zero_page
from tests.support.timing import until


@pytest.fixture(autouse=True)
def _rounds_only_on_request(monkeypatch):
    monkeypatch.setattr(Scripts, "compare_interval", None)
    monkeypatch.setattr(upkeep, "INTERVAL", 0.02)


def spy_on(owner, method):
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def test_configure_cannot_disable_the_writers_fsync(tmp_path):
    store, normal = Scripts(), 1
    store.configure = lambda db: db.execute("PRAGMA synchronous = OFF")
    with opened(store, tmp_path) as machine:
        assert machine._handle.sql("PRAGMA synchronous") == [(normal,)]


@pytest.mark.parametrize("origin", ["new", "received", "converted"])
def test_a_file_is_durable_before_it_becomes_the_database(tmp_path, monkeypatch, origin):
    def record_fsync(descriptor, fsync=os.fsync):
        fsync(descriptor)
        inode = os.fstat(descriptor).st_ino
        if not file.exists() or file.stat().st_ino != inode:
            durable.add(inode)

    file, source, durable = tmp_path / "node/state.db", tmp_path / "source.db", set()
    monkeypatch.setattr(os, "fsync", record_fsync)
    with opened(Scripts(), file.parent) as machine:
        if origin == "received":
            save(machine.snapshot(), source)
        elif origin == "converted":
            with closing(sqlite3.connect(source)) as db:
                db.executescript(FAMILY)
        if origin != "new":
            durable.clear()
            with source.open("rb") as content:
                machine.restore(content, "mark")
        assert file.stat().st_ino in durable


def test_a_request_id_cannot_pass_a_command_off_as_a_migration():
    with LocalDatabase(Scripts()) as database:
        with pytest.raises(ValueError, match="is reserved"):
            database.submit(b"[]", migrations.LIBRARY_ENTRY)
        with pytest.raises(ValueError, match="is reserved"):
            database.transaction(run, "SELECT 1", request_id=migrations.LIBRARY_ENTRY)


def test_a_migration_sees_the_same_counters_with_and_without_a_restart(tmp_path):
    scripts = FAMILY, "CREATE TABLE seen AS SELECT last_insert_rowid(), changes()"
    command = script("INSERT INTO parent (id) VALUES (41), (42)")
    with opened(Scripts(), tmp_path) as machine:
        machine.apply_batch(entries(command), "mark")
    with opened(Scripts(*scripts), tmp_path) as restarted, LocalDatabase(Scripts(*scripts), version=1) as running:
        running.submit(command)
        running.migrate()
        assert running.query("SELECT * FROM seen") == rows(restarted, "SELECT * FROM seen")


def test_replicas_compare_their_autoincrement_counters():
    with LocalDatabase(Scripts("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT)")) as database:
        before = database._machine.read_content()
        database.submit(script("INSERT INTO t VALUES (NULL)", "DELETE FROM t"))
        assert database._machine.read_content() != before


async def test_a_leader_without_a_quorum_answers_only_local_reads(cluster):
    store = await cluster.form("ab")
    await cluster.stop("b")
    with pytest.raises(RaftError):
        await store.query("SELECT 1")
    assert await store.query("SELECT 1", local=True) == [(1,)]


async def test_a_round_reports_a_corrupt_page_that_no_call_reads(cluster):
    store = await cluster.form("ab")
    leader = cluster.nodes["a"].raft
    await leader.demote_voter("b")
    await store.submit(script("INSERT INTO parent VALUES (1, 'needle')"))
    await cluster.nodes["b"].raft.wait_applied(leader.applied_index)
    await cluster.stop("b")
    zero_page(cluster.directory / "b/disk-fsm/state.db", b"needle")
    await cluster.start("b")
    await cluster.nodes["b"].raft.wait_applied(await leader.barrier())
    leader.guard.verify()
    await until(lambda: cluster.nodes["b"].raft.internal.managed.is_corrupt)
    await cluster.wait_for_verdict("its database is corrupt")


async def test_a_node_in_the_minority_for_lost_rows_keeps_its_larger_snapshot(cluster, monkeypatch):
    store = await cluster.form("abc")
    leader, follower = cluster.nodes["a"].raft, cluster.nodes["b"].raft
    await store.submit(script("INSERT INTO parent VALUES (1, zeroblob(500000))"))
    for node in cluster.nodes.values():
        await node.raft.wait_applied(leader.applied_index)
    await follower.snapshot()
    intact = follower.internal.latest_snapshot
    cluster.edit("b", "DELETE FROM parent")
    leader.guard.verify()
    await until(lambda: follower.guard.postpones_snapshots)
    monkeypatch.setattr(upkeep, "MIN_GAIN", 100_000)
    with spy_on(upkeep.Upkeep, "_trim_files") as trims:  # Between two of them, the node considers a snapshot.
        await until(lambda: sum(call.args[0]._raft is follower for call in trims.call_args_list) >= 2)
    assert follower.internal.latest_snapshot == intact


async def test_a_reelected_leader_tries_its_migration_again(cluster, monkeypatch):
    async def ask_after_elections(raft, channel):
        if raft.id == "b":  # Leaves the migration to a.
            return {}
        await is_formed.wait()
        if trials.called and raft.term == first_term:
            other = cluster.nodes["b"].raft
            await raft.leadership_transfer("b")
            await until(lambda: other.state is State.LEADER)
            await other.leadership_transfer("a")
            await until(lambda: raft.state is State.LEADER)
        return await ask_other_members(raft, channel)

    is_formed = asyncio.Event()
    monkeypatch.setattr(migrator, "ask_other_members", ask_after_elections)
    with spy_on(SqliteMachine, "try_migration") as trials:
        store = await cluster.form("ab", FAMILY, "CREATE TABLE added (v)")
        first_term = cluster.nodes["a"].raft.term
        is_formed.set()
        await until(lambda: store.version == 2)
    assert trials.call_count == 2
