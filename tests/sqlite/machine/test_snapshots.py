"""Snapshots are exact and verified, and files from elsewhere move in only through a restore."""

import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from pyraft_lite.core.errors import StorageError
from pyraft_lite.sqlite.db import database as database_module
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import check_fsm
from tests.sqlite.stores import FAMILY, Scripts, entries, opened, rows, save, script, zero_page
from tests.support.sizes import size

BLOBS = "CREATE TABLE blobs (id INTEGER PRIMARY KEY, value)"


def content_of(file, store):
    with LocalDatabase(store, restore=file) as database:
        return database._machine.read_content()


@pytest.mark.parametrize("seed", range(size(3, 60)))
def test_a_view_keeps_its_state_through_commands_checkpoints_and_restores(tmp_path, seed):
    random, views, last = Random(seed), [], None
    with opened(Scripts(BLOBS), tmp_path / "node") as machine:
        for step in range(150):
            choice = random.random()
            if choice < 0.4:
                value = f"printf('%.*c', {random.randrange(99999)}, char({65 + step}))"
                sql = f"REPLACE INTO blobs VALUES ({random.randrange(30)}, {value})"
                machine.apply_batch(entries(script(sql)), "mark")
            elif choice < 0.5:
                machine.apply_batch(entries(script(f"DELETE FROM blobs WHERE id > {random.randrange(30)}")), "mark")
            elif choice < 0.7:
                rows(machine, "PRAGMA wal_checkpoint(PASSIVE)")
            elif choice < 0.83:
                views.append((machine.snapshot(), machine.read_content()))
            elif choice < 0.98 and views:
                view, expected = views.pop(random.randrange(len(views)))
                last = save(view, tmp_path / f"{step}.db")
                assert content_of(last, Scripts(BLOBS)) == expected
            elif last is not None:
                with last.open("rb") as source:
                    machine.restore(source, "restored")
        final = machine.read_content()
        for view, _ in views:
            view.release()
    with opened(Scripts(BLOBS), tmp_path / "node") as machine:
        assert machine.read_content() == final
        assert last


def test_the_class_keeps_the_contract_of_a_disk_fsm():
    insert = script("INSERT INTO parent VALUES (1, 'a')")
    commands = [(insert, b"id"), insert, (insert, b"id"), script("INSERT INTO added VALUES (CURRENT_TIME)")]
    check_fsm(lambda: Scripts(FAMILY, "CREATE TABLE added (x)"), commands)


def test_check_fsm_finds_a_command_that_keeps_state_in_python():
    class Counting(Scripts):
        count = 0

        def execute(self, db, entry):
            self.count += 1
            db.execute("INSERT INTO parent (id) VALUES (?)", (self.count,))

    with pytest.raises(AssertionError, match="a reopened state machine must have its state"):
        check_fsm(Counting, [b"", b""])


def test_a_snapshot_has_no_trace_of_a_deleted_value(tmp_path):
    fill = "INSERT INTO parent (name) VALUES ('kept'), ('secret'), (replace(hex(zeroblob(9000)), '00', 'secret'))"
    with opened(Scripts(), tmp_path / "node") as machine:
        machine.apply_batch(entries(script(fill), script("DELETE FROM parent WHERE id > 1")), "mark")
        content = save(machine.snapshot(), tmp_path / "snapshot").read_bytes()
    assert (b"kept" in content, b"secret" in content) == (True, False)


def change_an_index(file, text):
    data = bytearray(file.read_bytes())
    data[data.rindex(text)] ^= 1
    file.write_bytes(data)


@pytest.mark.parametrize("corrupt", [zero_page, change_an_index])
def test_a_corrupt_database_gives_no_snapshot_and_is_not_restored(tmp_path, corrupt):
    with opened(Scripts(), tmp_path / "bad") as machine:
        machine.apply_batch(entries(script("INSERT INTO parent VALUES (1, 'needle')")), "mark")
    corrupt(tmp_path / "bad/state.db", b"needle")
    with pytest.raises(StorageError, match="is corrupt"):
        content_of(tmp_path / "bad/state.db", Scripts())
    with opened(Scripts(), tmp_path / "bad") as machine, pytest.raises(StorageError, match="its database is corrupt"):
        save(machine.snapshot(), tmp_path / "snapshot")
    assert (tmp_path / "snapshot").read_bytes() == b""


def test_added_columns_and_full_text_indexes_pass_the_verification(tmp_path):
    changes = """
        INSERT INTO parent VALUES (1, 'a');
        ALTER TABLE parent ADD COLUMN a TEXT NOT NULL DEFAULT 5;
        ALTER TABLE parent ADD COLUMN b REAL NOT NULL DEFAULT 1 CHECK (CURRENT_DATE > '1');
        ALTER TABLE parent ADD COLUMN c INTEGER DEFAULT '7';
        ALTER TABLE parent ADD COLUMN d AS (date(a));
        CREATE INDEX added ON parent (a, b, c, d);
        CREATE TABLE keyed (a, b TEXT NOT NULL, c REAL, PRIMARY KEY (c, a)) WITHOUT ROWID;
        INSERT INTO keyed VALUES (1, 2, 3);
        CREATE VIRTUAL TABLE notes USING fts5 (text);
        INSERT INTO notes VALUES ('some words');
        CREATE VIRTUAL TABLE stale USING fts4 (name, content=parent);
        ANALYZE;
    """
    store = Scripts(FAMILY, changes)
    with opened(store, tmp_path / "node") as machine:
        assert machine.read_content() == content_of(save(machine.snapshot(), tmp_path / "snapshot"), store)


def plain_file(file, sql):
    with closing(sqlite3.connect(file)) as db:
        db.executescript(sql)
    return file


@pytest.mark.parametrize(
    "settings", ["", "PRAGMA page_size = 512; PRAGMA encoding = 'UTF-16';", "PRAGMA journal_mode=WAL;"]
)
def test_a_plain_file_keeps_its_rowids_and_gives_space_back(tmp_path, settings):
    tables = "CREATE TABLE requests (id, time, result); CREATE TABLE raft (name);"
    fill = "INSERT INTO requests (rowid, id) VALUES (7, zeroblob(1000000)), (9, 'é'); INSERT INTO raft VALUES ('a')"
    file = plain_file(tmp_path / "app.db", settings + tables + fill)
    original, store = file.read_bytes(), Scripts(tables, "ALTER TABLE raft ADD COLUMN seats")
    with LocalDatabase(store, restore=file) as database:
        assert database.query("SELECT rowid FROM requests") == [(7,), (9,)]
        assert database.query("SELECT * FROM raft") == [("a", None)]
        database.submit(script("DELETE FROM requests WHERE rowid = 7"))
        assert save(database._machine.snapshot(), tmp_path / "exported.db").stat().st_size < 100_000
    with LocalDatabase(store, restore=tmp_path / "exported.db") as database:  # It has had both migrations.
        assert database.query("SELECT id FROM requests") == [("é",)]
    assert file.read_bytes() == original


def test_an_import_rejects_a_different_schema_and_warns_of_orphans(tmp_path, caplog):
    content_of(plain_file(tmp_path / "good.db", FAMILY), Scripts())
    assert caplog.text == ""
    with pytest.raises(StorageError, match=r"lacks columns of migration 1, such as parent\.name:"):
        content_of(plain_file(tmp_path / "other.db", FAMILY.replace("name TEXT", "title TEXT")), Scripts())
    content_of(plain_file(tmp_path / "orphan.db", FAMILY + "INSERT INTO child VALUES (1, 9)"), Scripts())
    assert "migrations will fail on the imported database: rows of child lack" in caplog.text


def test_a_legacy_snapshot_gets_the_tables_that_were_added_after_it(tmp_path):
    legacy = plain_file(tmp_path / "legacy.db", f"{FAMILY} CREATE TABLE raft AS SELECT 'a:1:1' AS mark")
    plain_file(legacy, "INSERT INTO parent (name) VALUES (NULL)")
    later = "CREATE TABLE IF NOT EXISTS later (x); CREATE INDEX by_x ON later (x); INSERT INTO later VALUES (1)"
    store = Scripts(f"{FAMILY} INSERT INTO parent (name) VALUES (NULL); {later}")
    with LocalDatabase(store) as new:
        assert content_of(legacy, store) == new._machine.read_content()


def test_temporary_files_go_to_the_data_directory_if_no_other_is_writable(tmp_path, monkeypatch):
    monkeypatch.setattr(database_module, "TEMPORARY_DIRECTORIES", [str(tmp_path / "missing")])
    with opened(Scripts(), tmp_path / "it's a node") as machine:
        try:
            assert rows(machine, "PRAGMA temp_store_directory") == [(str(tmp_path / "it's a node"),)]
        finally:
            rows(machine, "PRAGMA temp_store_directory = ''")


def test_a_file_with_a_wal_is_rejected_with_advice(tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript(f"PRAGMA journal_mode = WAL; {FAMILY}")
        (tmp_path / "link.db").symlink_to("app.db")
        for name in ("app.db", "link.db"):
            with pytest.raises(StorageError, match=r"incomplete without app.db-wal: .*VACUUM INTO"):
                content_of(tmp_path / name, Scripts())


@pytest.mark.parametrize("name", ["state.db", "app.sqlite"])
def test_a_file_in_the_directory_is_rejected_and_unchanged(tmp_path, name):
    original = plain_file(tmp_path / name, FAMILY).read_bytes()
    with pytest.raises(StorageError, match="--restore FILE"), opened(Scripts(), tmp_path):
        pass
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [original]


def test_the_wal_of_a_lost_file_does_not_reach_the_new_one(tmp_path):
    with opened(Scripts(), tmp_path / "node") as machine:
        machine.apply_batch(entries(script("INSERT INTO parent VALUES (1, 'a')")), "mark")
        (tmp_path / "crashed/copy-new").mkdir(parents=True)
        shutil.copy(tmp_path / "node/state.db-wal", tmp_path / "crashed")
    with opened(Scripts(), tmp_path / "crashed") as machine:
        assert (machine.mark, rows(machine, "SELECT * FROM parent")) == ("", [])
