"""On real processes, a ledger on the ORM stays exact, and fails no call, while deploys run Alembic's revisions."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp
from textwrap import dedent, indent

import aiohttp
import grpc
import pytest

from pyraft_lite import CallError, LeaderChannel
from pyraft_lite.pb.private.raft_admin_pb2 import StatsRequest, StatsResponse
from pyraft_lite.sqlite.orm.rollout import FIRST_BACKOFF
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.e2e.sqlite_kv import admin
from tests.e2e.sqlite_ledger import ACCOUNTS, FEE_ACCOUNT, OPENING_BALANCE, SCHEMA, call, encode
from tests.e2e.test_sqlite_ledger import TOTAL, Customers, stored_rows, wait_until_verified
from tests.support.timing import until

PROGRAM = [sys.executable, "-m", "tests.e2e.orm_ledger"]
CREATE = "\n".join(f"op.execute({each!r})" for each in SCHEMA.split(";") if each)
REBUILD = """
    with op.batch_alter_table("transfers", recreate="always") as batch:
        batch.drop_column("time")
"""
UNIQUE_OWNER = "op.create_index('one_owner', 'accounts', ['owner'], unique=True)"
ASKED = "for the leadership, to run revision"

pytestmark = pytest.mark.timeout(300)


def write_release(directory, columns):
    """Returns the flags of a release with one revision per new column. Each value is further code of that revision."""
    versions = Path(mkdtemp(dir=directory), "versions")
    versions.mkdir()
    bodies = {"first": CREATE}
    for name, code in columns.items():
        bodies[name] = f"op.add_column('accounts', sa.Column({name!r}, sa.Text, server_default=''))\n{dedent(code)}"
    previous = None
    for name, body in bodies.items():
        (versions / f"{name}.py").write_text(
            "import os, time\nimport sqlalchemy as sa\nfrom alembic import op\n"
            f"revision, down_revision = {name!r}, {previous!r}\ndef upgrade():\n{indent(body, '    ')}"
        )
        previous = name
    return [f"--revisions={versions.parent}", *(f"--column={name}" for name in columns)]


class Deployment:
    """Restarts nodes with other releases, while each node that should serve gets local reads without retries."""

    def __init__(self, cluster, channel, tasks):
        self.cluster = cluster
        self.channel = channel
        self.customers = Customers(channel)
        self._tasks = tasks
        self._readers = {}
        self._reads = {}
        self._http_ports = dict(zip(cluster.nodes, free_ports(len(cluster.nodes)), strict=True))

    def start_reading(self, names):
        for name in names:
            self._reads[name] = 0
            self._readers[name] = self._tasks.create_task(self._read(name))

    async def stop_reading(self, names):
        for name in self._readers.keys() & set(names):
            reader = self._readers.pop(name)
            reader.cancel()
            with suppress(asyncio.CancelledError):
                await reader

    async def _read(self, name):
        options = ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)
        async with grpc.aio.insecure_channel(self.cluster.nodes[name].address, options) as channel:
            while True:
                assert await channel.unary_unary("/Ledger/local_total", encode, json.loads)([], timeout=60) == TOTAL
                self._reads[name] += 1
                await asyncio.sleep(0.05)

    async def deploy(self, names, columns, *, is_failing=False):
        """Restarts these nodes at once."""
        cluster = self.cluster
        await self.stop_reading(names)
        running = [name for name in names if cluster.nodes[name].is_running]
        exit_codes = await asyncio.gather(*(asyncio.to_thread(cluster.stop, name) for name in running))
        assert not any(exit_codes)
        cluster.flags = write_release(cluster.directory, columns)
        for name in names:
            cluster.launch(name, f"--http_address=127.0.0.1:{self._http_ports[name]}")
        for name in names:
            await asyncio.to_thread(cluster.wait_until_serving, name)
            if not is_failing:
                self.start_reading(name)

    async def wait_for_calls(self):
        await until(lambda: all(self._reads[name] for name in self._readers))
        goal = len(self.customers.postings) + 15
        await until(lambda: len(self.customers.postings) >= goal)

    async def wait_for_readiness(self, name, status, text=""):
        async with asyncio.timeout(60), aiohttp.ClientSession() as http:
            while True:
                async with http.get(f"http://127.0.0.1:{self._http_ports[name]}/readyz") as response:
                    if response.status == status and text in await response.text():
                        return
                await asyncio.sleep(0.1)

    async def assert_leadership_settles(self):
        term, requests = self._term(), self.count_in_logs(ASKED)
        await asyncio.sleep(FIRST_BACKOFF + 1)
        assert self.count_in_logs(ASKED) == requests
        assert self._term() <= term + 1  # The last transfer may still have been in progress.

    def _term(self):
        return int(self.cluster.ask("a", "/RaftAdmin/Stats", StatsRequest(), StatsResponse, 30).stats["term"])

    def count_in_logs(self, text):
        return sum(node.log.read_text().count(text) for node in self.cluster.nodes.values())

    def followers(self):
        return sorted(self.cluster.nodes.keys() - {self.cluster.leader()})


@asynccontextmanager
async def ledger_under_load(directory, last_revision):
    """Yields a Deployment, and finally compares each replica with the customers' receipts."""
    cluster = LocalCluster(PROGRAM, directory, flags=write_release(directory, {}))
    async with cluster, LeaderChannel(cluster.addresses) as channel:
        async with asyncio.TaskGroup() as tasks:
            ledger = Deployment(cluster, channel, tasks)
            tasks.create_task(ledger.customers.transfer())
            tasks.create_task(ledger.customers.overdraw_and_audit())
            ledger.start_reading("abc")
            await ledger.wait_for_calls()
            yield ledger
            await ledger.wait_for_calls()
            ledger.customers.is_done = True
            await ledger.stop_reading("abc")
        wait_until_verified(cluster)

    postings = sorted(ledger.customers.postings)
    balances = dict.fromkeys([FEE_ACCOUNT, *ACCOUNTS], OPENING_BALANCE)
    for _, account, amount in postings:
        balances[account] += amount
    for name in cluster.nodes:
        assert sorted(stored_rows(cluster, name, "SELECT * FROM postings")) == postings
        assert dict(stored_rows(cluster, name, "SELECT id, balance FROM accounts")) == balances
        assert stored_rows(cluster, name, "SELECT * FROM alembic_version") == [(last_revision,)]


async def test_a_rolling_deploy_its_rollback_and_a_kill_during_a_revision_fail_no_call(tmp_path):
    async with ledger_under_load(tmp_path, "note") as ledger:
        with pytest.raises(CallError) as overdraft:
            await call(ledger.channel, "transfer", 1, 2, TOTAL)
        assert overdraft.value.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert "UPDATE" not in overdraft.value.details()

        for columns in {"owner": ""}, {}:
            for name in *ledger.followers(), ledger.cluster.leader():
                await ledger.deploy(name, columns)
                await ledger.wait_for_calls()
        assert ledger.count_in_logs("the database has revision owner") == 1

        victim, marker = ledger.followers()[0], tmp_path / "halfway"
        await ledger.deploy(victim, {"owner": "", "note": f"{REBUILD}    os.mkdir({str(marker)!r}); time.sleep(120)"})
        await until(marker.exists)
        await ledger.wait_for_readiness(victim, 503, "lacks revision note")
        await ledger.stop_reading(victim)
        ledger.cluster.kill(victim)
        await ledger.wait_for_calls()
        assert await call(ledger.channel, "run", "SELECT * FROM alembic_version") == [["owner"]]
        await ledger.deploy(victim, {"owner": "", "note": REBUILD})
        await ledger.wait_for_readiness(victim, 200)


async def test_simultaneous_deploys_keep_the_ledger_exact_and_leadership_settles(tmp_path):
    async with ledger_under_load(tmp_path, "tag") as ledger:
        addresses = ledger.cluster.addresses
        await ledger.deploy(ledger.followers(), {"owner": ""})
        await ledger.wait_for_calls()
        good = {"owner": "", "note": REBUILD}
        await ledger.deploy("abc", good)
        await ledger.wait_for_calls()
        await ledger.assert_leadership_settles()

        failing, failed = {**good, "tag": UNIQUE_OWNER}, "the upgrade to revision tag failed"
        await ledger.deploy(ledger.followers(), failing, is_failing=True)
        await until(lambda: ledger.count_in_logs(failed) == 2)
        await ledger.wait_for_calls()
        await ledger.assert_leadership_settles()

        await ledger.deploy("abc", failing, is_failing=True)
        await until(lambda: ledger.count_in_logs(failed) == 2 + 3)
        await ledger.assert_leadership_settles()
        await ledger.wait_for_readiness("a", 503, "lacks revision tag")
        status = await asyncio.to_thread(admin, addresses, "status")
        assert "a serves no calls: its upgrade to revision tag raised IntegrityError" in status.stdout

        # As in the runbook "Failed revision".
        repair = await asyncio.to_thread(admin, addresses, "sql", "--write", "UPDATE accounts SET owner = id")
        assert repair.returncode == 0, repair.stderr
        await ledger.deploy("a", failing)
        for name in "bc":
            await ledger.wait_for_readiness(name, 200)
        ledger.start_reading("bc")
        assert ledger.count_in_logs(failed) == 2 + 3
