"""Transactions on real processes keep a ledger exact through kills, deploys, and lost or full disks (G26)."""

import asyncio
import random
import shutil
import sqlite3
from contextlib import closing

import grpc
import pytest

from pyraft_lite import CallError, LeaderChannel
from pyraft_lite.testing import LocalCluster
from tests.e2e import sqlite_ledger
from tests.e2e.sqlite_kv import admin, restart
from tests.e2e.sqlite_ledger import ACCOUNTS, FEE_ACCOUNT, OPENING_BALANCE, call, call_blocking
from tests.sqlite.machine.test_migrations import small_disk  # noqa: F401
from tests.support.sizes import size
from tests.support.timing import until

SERVER = sqlite_ledger.__file__
CALLERS = 8
TOTAL = OPENING_BALANCE * (len(ACCOUNTS) + 1)

REBUILD = (
    "CREATE TABLE new (id TEXT PRIMARY KEY, note DEFAULT 'new', time NOT NULL DEFAULT (datetime('now')))",
    "INSERT INTO new SELECT id, 'copied', time FROM transfers ORDER BY rowid",
    "DROP TABLE transfers",
    "ALTER TABLE new RENAME TO transfers",
)

pytestmark = pytest.mark.timeout(300)


def stored_rows(cluster, name, sql):
    with closing(sqlite3.connect(f"file:{cluster.directory / name}/disk-fsm/state.db?mode=ro", uri=True)) as db:
        return db.execute(sql).fetchall()


def wait_until_verified(cluster):
    cluster.wait_for(lambda: admin(cluster.addresses, "verify").returncode == 0, "the nodes are equal")


class Customers:
    """Transfers money, and keeps the postings that the receipts imply."""

    def __init__(self, channel):
        self._channel = channel
        self.postings = []
        self.is_done = False

    async def transfer(self):
        while not self.is_done:
            source, target = random.sample(ACCOUNTS, 2)
            amount = random.randint(1, 100)
            receipt = await call(self._channel, "transfer", source, target, amount)
            name, fee = receipt["id"], receipt["fee"]
            self.postings += [(name, target, amount), (name, FEE_ACCOUNT, fee), (name, source, -amount - fee)]

    async def overdraw_and_audit(self):
        audit = "SELECT sum(balance), (SELECT count(*) FROM postings) FROM accounts"
        while not self.is_done:
            with pytest.raises(CallError) as overdraft:
                await call(self._channel, "transfer", 1, 2, TOTAL)
            assert overdraft.value.code() is grpc.StatusCode.FAILED_PRECONDITION
            acknowledged = len(self.postings)
            [(total, postings)] = await call(self._channel, "run", audit)
            assert total == TOTAL
            assert postings >= acknowledged

    async def continue_after(self, action, *arguments):
        """Runs a blocking action, waits for further transfers, and returns the action's result."""
        result = await asyncio.to_thread(action, *arguments)
        goal = len(self.postings) + 30 * CALLERS
        await until(lambda: len(self.postings) >= goal)
        return result


def replay_log(cluster, name):
    cluster.kill(name)
    shutil.rmtree(cluster.directory / name / "disk-fsm")
    cluster.start(name)


def replace_disk(cluster, name):
    cluster.kill(name)
    shutil.rmtree(cluster.directory / name)
    for other in cluster.nodes.keys() - {name}:
        cluster.operate(other, "Snapshot")
    cluster.start(name)
    cluster.wait_for(lambda: admin(cluster.addresses, "status").returncode == 0, "the cluster is healthy")


async def test_a_ledger_stays_exact_through_kills_a_fix_a_rebuild_and_a_replaced_disk(tmp_path):
    cluster = LocalCluster(SERVER, tmp_path, flags=["--trailing_logs=1"])
    async with cluster, LeaderChannel(cluster.addresses) as channel:
        customers = Customers(channel)
        step = customers.continue_after
        async with asyncio.TaskGroup() as callers:
            callers.create_task(customers.overdraw_and_audit())
            for _ in range(CALLERS):
                callers.create_task(customers.transfer())
            for _ in range(size(1, 10)):
                await step(restart, cluster, await step(cluster.leader))
            cluster.flags += ("--fee=2",)
            for name in cluster.nodes:
                await step(restart, cluster, name)
            leader = await step(cluster.leader)
            await call(channel, "alter", *REBUILD)
            await step(replay_log, cluster, leader)  # The fixed program replays the entries with the old fee.
            await step(replace_disk, cluster, min(cluster.nodes.keys() - {leader}))
            await step(restart, cluster, *cluster.nodes)
            customers.is_done = True
        wait_until_verified(cluster)

    postings = sorted(customers.postings)
    assert {amount for _, account, amount in postings if account == FEE_ACCOUNT} == {1, 2}
    balances = dict.fromkeys([FEE_ACCOUNT, *ACCOUNTS], OPENING_BALANCE)
    for _, account, amount in postings:
        balances[account] += amount
    for name in cluster.nodes:
        assert sorted(stored_rows(cluster, name, "SELECT * FROM postings")) == postings
        assert dict(stored_rows(cluster, name, "SELECT * FROM accounts")) == balances
        notes = dict(stored_rows(cluster, name, "SELECT id, note FROM transfers"))
        assert notes.keys() == {transfer for transfer, _, _ in postings}
        assert {*notes.values()} == {"copied", "new"}
        assert stored_rows(cluster, name, "PRAGMA integrity_check") == [("ok",)]


def select_megabytes(count):
    numbers = f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count * 1000})"
    return f"{numbers} SELECT zeroblob(1000) FROM n"


@pytest.mark.parametrize(
    ("method", "statement"),
    [("run", "INSERT INTO postings (amount)"), ("alter", "CREATE TABLE large AS")],
    ids=["rows", "schema"],
)
@pytest.mark.parametrize(
    ("megabytes", "cache_mb"),
    [(50, 2), (50, 64), (34, 2)],
    ids=["in its statements", "in its commit", "in its checkpoint"],
)
def test_a_function_that_does_not_fit_fails_only_its_call(small_disk, method, statement, megabytes, cache_mb):  # noqa: F811
    with LocalCluster(SERVER, small_disk, size=1, flags=[f"--cache_mb={cache_mb}"]) as cluster:
        call_blocking(cluster, "transfer", 1, 2, 10)
        (small_disk / "filler").write_bytes(bytes(shutil.disk_usage(small_disk).free - 40 * 10**6))
        with pytest.raises(CallError, match=r"disk is (too )?full"):
            call_blocking(cluster, method, f"{statement} {select_megabytes(megabytes)}", attempts=1)
        assert cluster.nodes["a"].is_running
        call_blocking(cluster, "transfer", 1, 2, 10)
        assert call_blocking(cluster, "run", "SELECT count(*) FROM postings") == [[6]]
        assert shutil.disk_usage(small_disk).free > 35 * 10**6
        call_blocking(cluster, method, f"{statement} {select_megabytes(1)}")
        assert cluster.stop("a") == 0
