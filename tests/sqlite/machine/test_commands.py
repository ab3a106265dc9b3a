"""Neither a false report of corruption nor a change of the schema affects other commands (G25)."""

import decimal
import sqlite3
from contextlib import suppress

import pytest

from pyraft_lite.core.errors import StorageError
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.db.errors import Failure
from pyraft_lite.sqlite.machine import commands
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts, entries, opened, rows, run, run_script, script, store_of, zero_page

STALE = """
    CREATE TABLE other (rank CHECK (rank != 0));
    INSERT INTO other VALUES ('nee' || 'dle');
    CREATE VIRTUAL TABLE words USING fts5 (body, content='');
    INSERT INTO words (rowid, body) VALUES (1, 'apples'), (2, 'plums'), (1, 'pears');
    INSERT INTO words (words, rowid, body) VALUES ('delete', 1, 'pears');
"""
SEARCH = "SELECT rowid FROM words('apples') ORDER BY rank"
INSERT = "INSERT INTO other VALUES (1)"
STALE_FAILURE = Failure("DatabaseError", commands.STALE_INDEX)
NUMBERS = """
    CREATE TABLE numbers (a TEXT COLLATE numeric, b);
    CREATE INDEX by_a ON numbers (a);
    INSERT INTO numbers (a) VALUES (1), (5), (3), (2);
"""
SPOIL = "UPDATE numbers SET a = a || 'x'"
PAIRS = """
    CREATE TABLE pairs (a, b, c);
    CREATE TABLE old (a);
    CREATE INDEX by_a ON pairs (a);
    CREATE INDEX by_b ON pairs (b);
    ANALYZE;
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 99) INSERT INTO pairs SELECT i, 0, 0 FROM n;
"""


def test_a_ranked_search_fails_only_its_command_and_costs_one_check(tmp_path):
    statements = []
    store = Scripts(STALE)
    store.configure = lambda db: db.set_trace_callback(statements.append)
    log = entries(script(INSERT), script(INSERT, SEARCH), script(SEARCH), script("INSERT INTO other VALUES (0)"))
    with opened(store, tmp_path) as machine:
        statements.clear()
        *outcomes, violation = machine.apply_batch(log, "mark")
        assert outcomes == [b"[[]]", STALE_FAILURE, STALE_FAILURE]
        assert violation.type_name == "IntegrityError"
        assert rows(machine, "SELECT * FROM other") == [("needle",), (1,)]
    assert sum("integrity_check" in each for each in statements) == 1


def test_a_command_that_catches_a_failed_ranked_search_fails(tmp_path):
    def search(db):
        with suppress(sqlite3.Error):
            db.execute(SEARCH)
        db.execute("SELECT 1")

    with opened(store_of(search, STALE), tmp_path) as machine:
        assert machine.apply_batch(entries(b""), "mark") == [STALE_FAILURE]


@pytest.mark.parametrize("has_searched", [False, True])
def test_a_ranked_search_hides_no_corruption(tmp_path, has_searched):
    command = script(SEARCH)
    with opened(Scripts(STALE), tmp_path) as machine:
        if has_searched:
            assert machine.apply_batch(entries(command), "mark") == [STALE_FAILURE]
            command = script(SEARCH.replace("apples", "plums"), "SELECT rank FROM other")
        machine.database.checkpoint()
        zero_page(machine.database.file, b"needle")
        machine._handle.sql("PRAGMA shrink_memory")
        with pytest.raises(StorageError, match="Corrupt database"):
            machine.apply_batch(entries(command), "mark")


def test_a_different_ranked_search_gets_its_own_check(tmp_path):
    with opened(Scripts(STALE), tmp_path) as machine:
        assert machine.apply_batch(entries(script(SEARCH)), "mark") == [STALE_FAILURE]
        machine.database.checkpoint()
        zero_page(machine.database.file, b"needle")
        machine._handle.sql("PRAGMA shrink_memory")
        with pytest.raises(StorageError, match="Corrupt database"):
            machine.apply_batch(entries(script(f"INSERT INTO other {SEARCH}")), "mark")


def numbers():
    store = Scripts(NUMBERS + STALE)
    store.configure = lambda db: db.create_collation("numeric", lambda a, b: int(a) - int(b))
    return store


def test_a_collation_that_raises_fails_only_its_command(tmp_path):
    with opened(numbers(), tmp_path) as machine:
        failure, result = machine.apply_batch(entries(script(SPOIL), script("SELECT max(a) FROM numbers")), "mark")
    assert (failure.type_name, result) == ("ValueError", b"[[('5',)]]")


@pytest.mark.parametrize(("sql", "error"), [(SPOIL, ValueError), (SEARCH, sqlite3.DatabaseError)])
def test_a_false_report_of_corruption_fails_only_its_transaction(sql, error):
    with LocalDatabase(numbers()) as database:
        with pytest.raises(error):
            database.transaction(lambda db: run(db, INSERT, sql))
        assert database.transaction(lambda db: run(db, INSERT, "SELECT count(*) FROM other")) == [(2,)]


@pytest.mark.parametrize("ending", ["SELECT 1", "raise"])
@pytest.mark.parametrize(
    "change",
    [
        "CREATE INDEX by_c ON pairs (c)",
        "CREATE VIEW seen AS SELECT 1",
        "CREATE TRIGGER added AFTER INSERT ON old BEGIN SELECT 1; END",
        "DROP TABLE old",
        "ANALYZE",
        "INSERT INTO sqlite_stat1 VALUES ('pairs', 'by_b', '99 99'), ('pairs', 'by_a', '99 1')",
    ],
)
def test_batches_and_restarts_change_no_result_after_a_schema_change(tmp_path, change, ending):
    def execute(db, entry):
        if entry.data:
            return run_script(db, entry.data)
        plan = db.execute(f"EXPLAIN QUERY PLAN SELECT {entry.index} FROM pairs WHERE a = 1 AND b = 0").fetchall()
        for _ in db.execute("SELECT * FROM pairs"):
            db.rollback()
        return repr(plan).encode()

    store = Scripts("", PAIRS)
    store.execute = execute
    log = entries(b"", script(change, ending), b"", script(change, ending), b"")
    expected = []
    for entry in log:
        with opened(store, tmp_path / "restarted") as machine:
            expected += machine.apply_batch([entry], "mark")
    with opened(store, tmp_path / "batched") as machine:
        assert machine.apply_batch(log, "mark") == expected


def test_local_commands_and_migrations_get_the_decimal_settings_of_configure():
    class Rounding(SqliteFSM):
        migrations = ("CREATE TABLE migrated (digits)", "INSERT INTO migrated VALUES (digits())")

        def configure(self, db):
            decimal.getcontext().prec = 5
            db.create_function("digits", 0, lambda: decimal.getcontext().prec, deterministic=True)

        def execute(self, db, entry):
            return b"%d" % decimal.getcontext().prec

    with decimal.localcontext(prec=9), LocalDatabase(Rounding()) as database:
        assert database.submit(b"") == b"5"
        assert database.query("SELECT digits FROM migrated") == [(5,)]
        for call in 2 * [database.read, database.transaction]:
            assert call(lambda db: decimal.getcontext().prec) == 9
