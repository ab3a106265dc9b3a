"""The application's SQL gives the same result on every node, or fails with an error that names the alternative."""

import sqlite3
from contextlib import suppress

import pytest

from pyraft_lite.sqlite import CommandFailedError
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import FAMILY, Scripts, entries, opened, rows, script, store_of

MOMENT = 981_173_106 * 10**9 + 999_999_999  # 2001-02-03 04:05:06

DEFAULTS = """
    CREATE TABLE stamped (id, at DEFAULT CURRENT_TIMESTAMP, day DEFAULT CURRENT_DATE, later);
    CREATE INDEX by_day ON stamped (date(at));
    CREATE TRIGGER stamp AFTER INSERT ON stamped BEGIN UPDATE stamped SET later = time(CURRENT_TIME, '+1 hour'); END;
    CREATE TABLE by_now (id, at DEFAULT (datetime('now')));
    CREATE TABLE by_chance (id, token DEFAULT (hex(randomblob(4))));
    CREATE VIRTUAL TABLE boxes USING rtree (id, low, high);
"""


def test_the_current_time_is_that_of_the_entry():
    with LocalDatabase(Scripts(DEFAULTS)) as database:
        database.time = MOMENT
        database.submit(script("INSERT INTO stamped (id) VALUES (1)", "INSERT INTO boxes VALUES (1, 2, 3)"))
        assert database.query("SELECT * FROM stamped") == [(1, "2001-02-03 04:05:06", "2001-02-03", "05:05:06")]
        assert database.submit(script("SELECT strftime('%s', CURRENT_TIMESTAMP)")) == b"[[('981173106',)]]"
        assert database.query("SELECT datetime('now') > '2020', random() NOT NULL") == [(1, 1)]


@pytest.mark.parametrize(
    ("sql", "advice"),
    [
        ("SELECT date()", "pass CURRENT_TIMESTAMP"),
        ("SELECT strftime('%s')", "pass CURRENT_TIMESTAMP"),
        ("SELECT julianday('N' || 'ow')", "pass CURRENT_TIMESTAMP"),
        ("SELECT datetime(x'6e6f7700ff')", "pass CURRENT_TIMESTAMP"),
        ("SELECT time('subsec')", "pass CURRENT_TIMESTAMP"),
        ("INSERT INTO by_now (id) VALUES (1)", "pass CURRENT_TIMESTAMP"),
        ("INSERT INTO stamped (at) VALUES ('now')", "pass CURRENT_TIMESTAMP"),
        ("SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT date('now')", "pass CURRENT_TIMESTAMP"),
        ("SELECT datetime(CURRENT_TIMESTAMP, 'localtime')", "store UTC"),
        ("SELECT datetime('2001-01-01', 'UTC')", "store UTC"),
        ("SELECT * FROM stamped UNION ALL SELECT 1, 2, 3, random()", "pass it in the command"),
        ("INSERT INTO by_chance (id) VALUES (1)", "pass it in the command"),
        ("SELECT sqlite_version()", "min_sqlite"),
        ("SELECT total_changes()", "rowcount"),
        ("PRAGMA foreign_keys = OFF", "rebuild a table in a migration"),
        ("PRAGMA defer_foreign_keys = ON", "DEFERRABLE"),
        ("PRAGMA case_sensitive_like = ON", "set pragmas in configure"),
        ("PRAGMA data_version", "set pragmas in configure"),
        ("SELECT * FROM pragma_page_count", "set pragmas in configure"),
        ("BEGIN IMMEDIATE", "use a SAVEPOINT"),
        ("COMMIT", "use a SAVEPOINT"),
        ("ROLLBACK", "use a SAVEPOINT"),
        ("RELEASE _raft_command", "belongs to the library"),
        ("SELECT mark FROM _raft_state", "belongs to the library"),
        ("DROP TABLE _raft_requests", "belongs to the library"),
        ("ATTACH ':memory:' AS other", "keep all tables"),
        ("CREATE TEMP TABLE scratch (x)", "create an ordinary one"),
        ("CREATE TABLE temp.scratch (x)", "create an ordinary one"),
        ("CREATE TRIGGER temp.scratch AFTER INSERT ON stamped BEGIN SELECT 1; END", "create an ordinary one"),
        ("CREATE VIRTUAL TABLE temp.scratch USING fts5 (x)", "create an ordinary one"),
        ("CREATE TEMP VIEW scratch AS SELECT 1", "create an ordinary one"),
    ],
)
def test_sql_that_could_diverge_names_the_alternative(sql, advice):
    with LocalDatabase(Scripts(DEFAULTS)) as database:
        database.submit(script("SELECT 1"))  # The library's own statements are cached now.
        for _ in range(2):
            with pytest.raises(CommandFailedError, match=f"NotSupportedError: .*{advice}"):
                database.submit(script(sql))


@pytest.mark.parametrize(
    "use",
    [
        lambda db: db.create_function("f", 0, int),
        lambda db: db.set_authorizer(None),
        lambda db: db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 100),
        lambda db: db.total_changes,
        lambda db: db.blobopen("parent", "name", 1),
    ],
)
def test_a_command_cannot_change_the_connection(use):
    with LocalDatabase(store_of(use)) as database, pytest.raises(CommandFailedError, match="NotSupportedError"):
        database.submit(b"")


def test_a_row_factory_of_a_command_does_not_reach_the_next():
    def execute(db):
        row = db.execute("SELECT 'text'").fetchone()
        db.row_factory, db.text_factory = sqlite3.Row, bytes
        return repr(row).encode()

    with LocalDatabase(store_of(execute)) as database:
        assert [database.submit(b"", each) for each in (b"a", b"b", b"a")] == [b"('text',)"] * 3


def test_configure_applies_to_commands_reads_and_restores(tmp_path):
    def configure(db):
        db.row_factory = sqlite3.Row
        db.create_function("fold", 1, str.casefold, deterministic=True)
        db.executescript("PRAGMA foreign_keys = OFF; PRAGMA journal_mode = WAL; PRAGMA case_sensitive_like = ON")

    def execute(db):
        row = db.execute("INSERT INTO parent (name) VALUES ('Straße') RETURNING fold(name) AS folded").fetchone()
        with suppress(sqlite3.IntegrityError):
            db.execute("INSERT INTO child VALUES (1, 99)")
        return row["folded"].encode()

    store = store_of(execute, FAMILY + "CREATE INDEX folded ON parent (fold(name))", configure=configure)
    with LocalDatabase(store) as database:
        assert database.submit(b"") == b"strasse"
        [row] = database.query("SELECT fold(name) AS a, name LIKE 's%' AS b, (SELECT count(*) FROM child) FROM parent")
        assert (row["a"], row["b"], row[2]) == ("strasse", 0, 0)
        database.query("SELECT 1")
        with sqlite3.connect(database._machine.database.file) as source, sqlite3.connect(tmp_path / "copy") as copy:
            source.backup(copy)
        source.close()
        copy.close()
    with LocalDatabase(store, restore=tmp_path / "copy") as database:
        assert len(database.query("SELECT * FROM parent")) == 1


def test_configure_cannot_write():
    store = store_of(list, configure=lambda db: db.execute("CREATE TABLE IF NOT EXISTS local (x)"))
    with (
        pytest.raises(sqlite3.Error, match="configure cannot change the database: use a migration"),
        LocalDatabase(store),
    ):
        pass


def test_commit_and_rollback_act_within_the_command(tmp_path):
    def execute(db, entry):
        number = 10 * entry.index
        with db:
            db.execute("INSERT INTO parent (id) VALUES (?)", (number,))
        with suppress(KeyError), db:
            db.executescript(f"INSERT INTO parent (id) VALUES ({number + 1}); SELECT ';'")
            raise KeyError
        db.executemany("INSERT INTO parent (id) VALUES (?)", [(number + 2,)])
        db.commit()
        db.close()
        if entry.data:
            raise ValueError("too late for a commit")

    store = Scripts()
    store.execute = execute
    with opened(store, tmp_path) as machine:
        machine.apply_batch(entries(b"", b"fail", b""), "mark")
        assert rows(machine, "SELECT id FROM parent ORDER BY id") == [(10,), (12,), (30,), (32,)]


def test_a_half_read_cursor_or_a_kept_connection_has_no_later_effect():
    kept = []

    def execute(db):
        kept.append(db.execute("INSERT INTO parent (name) VALUES (NULL), (NULL), (NULL) RETURNING id"))

    with LocalDatabase(store_of(execute)) as database:
        database.submit(b"")
        database.read(lambda db: kept.append(db.execute("SELECT * FROM parent")))
        database.submit(b"")
        assert database.query("SELECT count(*) FROM parent") == [(6,)]
        with pytest.raises(sqlite3.ProgrammingError, match="do not keep it"):
            kept[0].connection.execute("DELETE FROM parent")


@pytest.mark.parametrize("sql", ["DELETE FROM parent", "PRAGMA query_only = OFF", "BEGIN", "PRAGMA user_version = 3"])
def test_a_rejected_write_leaves_later_reads_current(sql):
    with LocalDatabase(Scripts()) as database:
        with pytest.raises(sqlite3.NotSupportedError):
            database.query(sql)
        assert database.query("SELECT * FROM parent") == []
        database.submit(script("INSERT INTO parent VALUES (1, 'a')"))
        assert database.query("SELECT * FROM parent") == [(1, "a")]


def test_a_read_sees_one_state():
    with LocalDatabase(Scripts()) as database:

        def read(db):
            before = db.execute("SELECT count(*) FROM parent").fetchone()
            database.submit(script("INSERT INTO parent VALUES (1, 'a')"))
            db.commit()
            return before, db.execute("SELECT count(*) FROM parent").fetchone()

        assert database.read(read) == ((0,), (0,))
