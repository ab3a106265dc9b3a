"""The code in docs/services/sqlite.md and commands.md, and the job in recipes.md, run as they are printed."""

import asyncio
import gc
import logging
import os
import re
import sqlite3
from contextlib import closing, suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from pyraft_lite import CallError, Feed, Raft, State
from pyraft_lite.sqlite import CommandFailedError, SqliteFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.docs.walk_through import ROOT, blocks
from tests.node.scripted_raft import run
from tests.node.test_service_status import leading, options_for


def load(page):
    names = {}
    exec("\n".join(blocks(f"docs/services/{page}.md", "python")), names)
    return names


@pytest.mark.parametrize(("page", "count"), [("sqlite", 1), ("commands", 2)])
def test_its_tests_pass(page, count):
    tests = [function for name, function in load(page).items() if name.startswith("test_")]
    assert len(tests) == count
    for test in tests:
        test()


def test_sqlalchemy_core_writes_reads_and_fails_cleanly():
    guide = load("commands")
    with LocalDatabase(guide["AlchemyBank"]()) as database:
        database.submit(b'{"name": "ada", "cents": 5}')
        with pytest.raises(CommandFailedError, match=r"IntegrityError: .*CHECK constraint failed"):
            database.submit(b'{"name": "bob", "cents": -5}')
        database.submit(b'[{"name": "cy", "cents": 1}, {"name": "di", "cents": 2}]')
        for _ in range(2):
            assert database.read(guide["list_accounts"]) == [("ada", 5), ("cy", 1), ("di", 2)]


def test_sqlalchemy_core_undoes_a_part_of_a_command_and_nothing_else():
    guide = load("commands")

    class Careful(guide["AlchemyBank"]):
        def execute(self, db, entry):
            super().execute(db, entry)
            with db.core.begin(), suppress(sa.exc.IntegrityError), db.core.begin_nested():
                db.core.execute(guide["accounts"].delete())
                db.core.execute(guide["accounts"].insert().values(name="no cents"))
            with db.core.begin():
                assert sa.inspect(db.core).has_table("accounts")
            gc.collect()

    with LocalDatabase(Careful()) as database:
        for name in (b"a", b"b"):
            database.submit(b'{"name": "%s", "cents": 1}' % name)
        assert database.read(guide["list_accounts"]) == [("a", 1), ("b", 1)]


async def test_a_retry_across_the_switch_gets_the_outcome_of_the_command():
    old, new = load("commands"), load("sqlite")
    bank = old["Bank"]()
    with LocalDatabase(bank):
        with pytest.raises(CommandFailedError):
            await old["pay_and_check"](bank, b"too early")
        await bank.submit(b'["open", "ada", 1000]')
        assert await old["pay_and_check"](bank, b"id") == (1, 750)
        assert await new["pay_and_check"](bank, b"id") == (b"1", 750)
        with pytest.raises(CommandFailedError):
            await new["pay_and_check"](bank, b"too early")


async def test_the_job_deletes_only_old_orders(tmp_path):
    shown = [*blocks("docs/services/writing.md", "python"), *blocks("docs/services/recipes.md", "python")]
    guide = {"asyncio": asyncio, "logging": logging, "sqlite3": sqlite3}
    guide |= {"Raft": Raft, "SqliteFSM": SqliteFSM, "State": State}
    exec("\n".join(block for block in shown if "class Store" in block or "clean_up" in block), guide)
    store = guide["Store"]()
    insert = "INSERT INTO orders (id, placed_at) VALUES ('old', '2001-01-01'), ('new', datetime('now'))"
    async with leading(options_for(tmp_path / "a"), store) as (node, _):
        await store.transaction(lambda db: db.execute(insert).rowcount)
        applied = asyncio.Event()
        node.raft.observe_applied(applied.set)
        node.add_leader_job("cleaning up", lambda: guide["clean_up"](store), interval=60)
        await applied.wait()
        assert await store.query("SELECT id FROM orders") == [("new",)]


async def test_the_recipes_give_no_cursor_and_no_token_twice_across_a_restore(tmp_path):
    page = (ROOT / "docs/services/recipes.md").read_text()
    guide = {"os": os, "sqlite3": sqlite3, "Raft": Raft, "Feed": Feed, "pb": SimpleNamespace(Event=dict)}
    shown = blocks("docs/services/recipes.md", "python")
    exec("\n".join(each for each in shown if re.search("def add_event|class Events|def next_token", each)), guide)

    class Store(SqliteFSM):
        migrations = (";".join(re.findall(r"`(CREATE TABLE (?:events|tokens) .*?)`", page)),)

    async def write(body):
        await store.transaction(guide["add_event"], body)
        tokens.extend(await asyncio.gather(*(store.transaction(guide["next_token"], node.raft) for _ in range(20))))

    tokens, backup = [], tmp_path / "backup"
    async with leading(options := options_for(tmp_path / "a"), store := Store()) as (node, _):
        events = guide["Events"](node.raft, store).Follow(SimpleNamespace(cursor=b""), None)
        await write(b"kept")
        assert (await run("raftadmin", options.listen, "backup", str(backup)))[0] == 0
        await write(b"lost")
        kept, lost = (await anext(events))["cursor"], (await anext(events))["cursor"]
    async with leading(replace(options_for(tmp_path / "b"), restore=backup), store := Store()) as (node, _):
        feed = guide["new_feed"](node.raft, store)
        await write(b"new")
        assert (await anext(feed.follow(kept)))[1] == b"new"
        with pytest.raises(CallError, match="OUT_OF_RANGE"):
            await anext(feed.follow(lost))
    assert tokens == sorted(set(tokens))


async def test_its_calls_work_on_a_node_and_a_backup_holds_a_plain_file(tmp_path):
    guide = load("sqlite")
    bank, options = guide["NewBank"](), options_for(tmp_path / "a")
    async with leading(options, bank):
        await bank.transaction(guide["open_account"], "ada", 1000)
        await guide["upgrade"](bank)
        assert [await guide["pay_and_check"](bank, b"id") for _ in range(2)] == [(1, 750)] * 2
        assert await guide["totals"](bank) == [750, 250]
        assert (await run("raftadmin", options.listen, "backup", str(tmp_path / "bank.backup")))[0] == 0
    assert (await run("raftadmin", str(tmp_path / "bank.backup"), "extract", str(tmp_path / "bank.db")))[0] == 0
    with closing(sqlite3.connect(tmp_path / "bank.db")) as db:
        assert db.execute("SELECT * FROM accounts").fetchall() == [("ada", 750)]


def test_a_new_command_starts_with_its_migration():
    with LocalDatabase(load("commands")["NewBank"](), version=3) as database:
        database.submit(b'["open", "ada", 0]')
        with pytest.raises(CommandFailedError, match="unknown command"):
            database.submit(b'["close", "ada"]')
        database.migrate()
        database.submit(b'["close", "ada"]')
        assert database.query("SELECT name FROM accounts") == []
