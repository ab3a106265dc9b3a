"""The code in docs/services/sqlite.md runs as it is printed."""

import asyncio
import gc
import re
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress

import pytest
import sqlalchemy as sa

from pyraft_lite.sqlite import CommandFailedError
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.docs.walk_through import ROOT, blocks
from tests.node.scripted_raft import run
from tests.node.test_service_status import leading, options_for


@pytest.fixture(scope="module")
def guide():
    names = {}
    exec("\n".join(blocks("docs/services/sqlite.md", "python")), names)
    return names


def test_its_tests_pass(guide):
    tests = [function for name, function in guide.items() if name.startswith("test_")]
    assert len(tests) == 2
    for test in tests:
        test()


def test_sqlalchemy_core_writes_reads_and_fails_cleanly(guide):
    with LocalDatabase(guide["AlchemyBank"]()) as database:
        database.submit(b'{"name": "ada", "cents": 5}')
        with pytest.raises(CommandFailedError, match=r"IntegrityError: .*CHECK constraint failed"):
            database.submit(b'{"name": "bob", "cents": -5}')
        database.submit(b'[{"name": "cy", "cents": 1}, {"name": "di", "cents": 2}]')
        for _ in range(2):
            assert database.read(guide["list_accounts"]) == [("ada", 5), ("cy", 1), ("di", 2)]


def test_sqlalchemy_core_undoes_a_part_of_a_command_and_nothing_else(guide):
    class Careful(guide["AlchemyBank"]):
        def execute(self, db, entry):
            super().execute(db, entry)
            with suppress(sa.exc.IntegrityError), db.core.begin_nested():
                db.core.execute(guide["accounts"].delete())
                db.core.execute(guide["accounts"].insert().values(name="no cents"))
            assert sa.inspect(db.core).has_table("accounts")
            gc.collect()

    with LocalDatabase(Careful()) as database:
        for name in (b"a", b"b"):
            database.submit(b'{"name": "%s", "cents": 1}' % name)
        assert database.read(guide["list_accounts"]) == [("a", 1), ("b", 1)]


async def test_its_calls_work_on_a_node_and_a_backup_holds_a_plain_file(guide, tmp_path):
    bank, options = guide["NewBank"](), options_for(tmp_path / "a")
    async with leading(options, bank):
        await bank.submit(b'["open", "ada", 1000]')
        assert [await guide["pay_and_check"](bank, b"id") for _ in range(2)] == [(1, 750)] * 2
        assert await guide["totals"](bank) == [750, 250]
        assert (await run("raftadmin", options.listen, "backup", str(tmp_path / "bank.backup")))[0] == 0
    (extract,) = re.findall(r"^tar .*", (ROOT / "docs/services/sqlite.md").read_text(), re.MULTILINE)
    if sys.platform == "darwin":
        extract = extract.replace("--wildcards", "")
    await asyncio.to_thread(subprocess.run, extract, shell=True, cwd=tmp_path, check=True)
    with closing(sqlite3.connect(tmp_path / "bank.db")) as db:
        assert db.execute("SELECT * FROM accounts").fetchall() == [("ada", 750)]
