"""For a SqliteFSM, the steps under "Erase all copies" in docs/operations/storage.md leave a value in no file."""

import sqlite3
from contextlib import closing

from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import FAMILY, Scripts, save, script

ERASED = "erased@example.test"
KEPT = "kept@example.test"


def files_with(value, directory):
    return [each for each in directory.rglob("*") if each.is_file() and value.encode() in each.read_bytes()]


def test_only_the_vacuumed_snapshot_of_a_sqlite_fsm_lacks_a_deleted_value(tmp_path):
    store = Scripts(FAMILY, "ALTER TABLE parent ADD COLUMN address")
    insert = "INSERT INTO parent (address) VALUES ('{}') RETURNING id".format
    replace = script("DELETE FROM parent", insert(KEPT * 250))  # It reuses a part of a page of the deleted value.
    with LocalDatabase(store) as database:
        database.submit(script(insert(ERASED * 450)))
        result = database.submit(replace, b"request id")
        old = save(database._machine.snapshot(), tmp_path / "old.db")
    with closing(sqlite3.connect(old)) as db:
        db.execute("VACUUM INTO ?", (str(tmp_path / "clean.db"),))
    with LocalDatabase(store, restore=tmp_path / "clean.db") as database:
        assert database.submit(script("raise"), b"request id") == result
        assert database.query("SELECT address FROM parent") == [(KEPT * 250,)]
        save(database._machine.snapshot(), tmp_path / "restored.db")
    assert files_with(ERASED, tmp_path) == [old]
