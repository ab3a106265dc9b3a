"""Each recipe keeps its promise under the fault for which it exists: from the page's text, through a real call."""

import asyncio
import json
import re
import shutil
import sqlite3
import threading
from contextlib import closing
from functools import partialmethod
from types import SimpleNamespace

import grpc
import sqlalchemy as sa
from sqlalchemy.orm import Session

from examples.sqlite_orm.devices import Base, Device
from examples.sqlite_shop.shop_pb2 import Order
from pyraft_lite import Node, request_id
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.testing import LocalCluster
from raftexample.application import WordTracker
from tests.docs.walk_through import ROOT, blocks
from tests.parity.methods import OK
from tests.parity.servers import NAME, call, new_node, register
from tests.sqlite.conftest import cluster as cluster
from tests.sqlite.stores import run
from tests.support.timing import WAIT_TIMEOUT, growing_timeouts, until

NAMES = {
    "asyncio": asyncio,
    "grpc": grpc,
    "json": json,
    "request_id": request_id,
    "SqliteFSM": SqliteFSM,
    "Base": Base,
    "Device": Device,
    "OrmFSM": OrmFSM,
    "Session": Session,
    "select": sa.select,
}


def recipe(page, *keywords, **names):
    """Runs the first block of a page that has each keyword, and returns the names that they define."""
    names = {**NAMES, "__file__": __file__, "Path": type(ROOT), **names}
    for keyword in keywords:
        code = next(block for block in blocks(f"docs/services/{page}.md", "python") if keyword in block)
        exec(f"from __future__ import annotations\n{code}", names)
    return SimpleNamespace(**names)


def inline(page, start):
    return re.search(f"`({start}.*?)`", (ROOT / f"docs/services/{page}.md").read_text())[1]


def shop_schema():
    return recipe("writing", "class Store").Store.migrations[0]


async def status_of(cluster, method, key="first", headers=(), **options):
    """Calls through the follower."""
    cluster.method = method
    await until(lambda: cluster.nodes["b"].raft.leader.address)
    metadata = [("raft-request-id", key * 8), *headers]
    return (await call(cluster.addresses["b"], metadata=metadata, **options))["status"]


def test_the_job_searches_through_its_index():
    page, statements = recipe("recipes", "def delete_old_orders"), []
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(shop_schema() + inline("recipes", "CREATE INDEX"))
        db.set_trace_callback(statements.append)
        page.delete_old_orders(db)
        plan = str(run(db, f"EXPLAIN QUERY PLAN {statements[-1]}"))
    assert "COVERING INDEX orders_by_time" in plan
    assert not re.search("SCAN|TEMP B-TREE", plan)


async def test_a_retry_reserves_again_after_a_release_and_ships_once(cluster, monkeypatch):
    faults, finished = [], asyncio.Queue()

    async def charge(idempotency_key):
        if faults:
            await faults.pop()()

    async def fail():
        raise ConnectionError

    async def buy(store, context):
        await store.query("SELECT 1")
        try:
            await page.buy(store, "tea", context)
        finally:
            finished.put_nowait(await store.query("SELECT units FROM stock"))

    page = recipe("recipes", "def reserve", charge=charge)
    keywords = eval(f"dict({inline('recipes', 'repeatable=').replace('Buy', 'Call')})")
    monkeypatch.setattr(Node, "add_service", partialmethod(Node.add_service, **keywords))
    schema = f"{shop_schema()} {inline('recipes', 'CREATE TABLE reservations')};"
    store = await cluster.form("ab", f"{schema} INSERT INTO stock VALUES ('tea', 5)")
    faults.append(fail)
    assert ((await status_of(cluster, buy))[0], await finished.get()) == (grpc.StatusCode.UNKNOWN, [(5,)])
    faults.append(asyncio.Event().wait)
    for timeout in growing_timeouts(0.5):
        assert (await status_of(cluster, buy, timeout=timeout))[0] is grpc.StatusCode.DEADLINE_EXCEEDED
        if not faults:
            break
    assert await finished.get() == [(5,)]
    for _ in range(2):
        assert await status_of(cluster, buy, headers=[("raft-retry", "1")]) == OK
        assert await store.query("SELECT units, state FROM stock, reservations") == [(4, "shipped")]


async def test_the_recipes_for_the_orm_survive_an_early_return_a_conflict_and_a_retry(cluster):
    def translate(old):
        if old == "printer":
            asyncio.run(store.transaction(run, "UPDATE devices SET name = 'scanner'"))
        return f"le {old}"

    def add_without_commit(session):
        session.add(Device(name="printer"))
        session.flush()

    page = recipe("orm", "def in_session", "def translate_name", "def create_tables", translate=translate)
    cluster.new_store = page.Store
    store = await cluster.form("ab")
    for helper, rows in (page.in_plain_session, []), (page.in_session, [("printer",)]):

        async def add(store, context, helper=helper):
            await store.create_tables()
            await store.transaction(helper, add_without_commit)

        assert await status_of(cluster, add) == OK
        assert await store.query("SELECT name FROM devices") == rows
    for _ in range(2):
        assert await status_of(cluster, lambda store, context: page.translate_name(store, 1, context)) == OK
        assert await store.query("SELECT name FROM devices") == [("le scanner",)]


async def test_the_values_of_a_failed_command_reach_neither_the_client_nor_the_log(cluster, caplog):
    cluster.new_store = recipe("commands", "class Bank", "class AlchemyBank").AlchemyBank
    await cluster.form("ab")
    command = json.dumps({"name": "confidential", "cents": -1}).encode()
    _, details = await status_of(cluster, lambda store, _: store.submit(command))
    assert "CHECK constraint failed" in details
    assert "confidential" not in details + caplog.text


async def test_an_open_gate_stays_open_while_the_leader_has_not_applied_its_log(tmp_path):
    may_apply = threading.Event()

    class Store(WordTracker):
        level = 0

        def apply(self, entry):
            assert may_apply.wait(WAIT_TIMEOUT)
            Store.level = 2

    class Gated:
        async def Call(self, request, context):
            asyncio.get_running_loop().call_later(0.2, may_apply.set)
            await recipe("status", "require_level").require_level(node, Store, 2, context)
            return request

    async with new_node(
        tmp_path / "a", Store, bootstrap=True
    ) as node:  # Its level is 0, like that of an absent member.
        node.add_service(NAME, Gated(), register)
        running = asyncio.create_task(node.run())
        await until(lambda: node.raft.commit_index > 1)
        raising = asyncio.ensure_future(node.raft.apply(b"raise_level"))
        await until(lambda: node.raft.commit_index > node.raft.applied_index > 1)
        assert (await call(node.raft.me.address))["status"] == OK
        await raising
        node.stop()
        await running


def test_a_partial_stub_forwards_and_a_grpcio_channel_finds_a_leader_that_was_down(tmp_path):
    shop = shutil.copytree(ROOT / "examples/sqlite_shop", tmp_path / "shop") / "server.py"
    code = shop.read_text().replace("forward=ShopStub", inline("server", "forward=lambda"))
    shop.write_text(f"from types import SimpleNamespace\n{code}")

    def order(channel, **options):
        place = channel.unary_unary("/shop.v1.Shop/Place", Order.SerializeToString)
        outcome = place.future(Order(item="tea", units=1), metadata=[("raft-request-id", "x" * 16)], **options)
        return outcome.code()

    with LocalCluster(shop, tmp_path / "data") as nodes:
        follower = min(nodes.nodes.keys() - {nodes.leader()})
        with nodes.channel(follower) as plain:
            assert order(plain, timeout=WAIT_TIMEOUT) is grpc.StatusCode.FAILED_PRECONDITION
        options, address = recipe("clients", "OPTIONS").OPTIONS, nodes.nodes[follower].address
        nodes.kill(follower)
        # As after a long outage, the second backoff would outlast the call.
        with grpc.insecure_channel(address, [*options, ("grpc.initial_reconnect_backoff_ms", 25_000)]) as channel:
            assert order(channel, timeout=30, wait_for_ready=True) is grpc.StatusCode.DEADLINE_EXCEEDED
            nodes.start(follower)
            nodes.wait_until_equal()
            nodes.operate(nodes.leader(), "LeadershipTransferToServer", id=follower, address=address)
            assert order(channel, timeout=20, wait_for_ready=True) is grpc.StatusCode.FAILED_PRECONDITION
