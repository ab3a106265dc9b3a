"""The function of a transaction sees what it would see on a plain file, and the log reproduces its writes."""

import asyncio
import enum
import random
import sqlite3
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from itertools import count
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from pyraft_lite import request_id
from pyraft_lite.core.errors import CommandTooLargeError, IncompatibleError
from pyraft_lite.sqlite import CommandFailedError, SqliteFSM
from pyraft_lite.sqlite.db import classifier
from pyraft_lite.sqlite.local_service import LocalService
from pyraft_lite.sqlite.machine.recording.trial import Call
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.batches import NOON, VALUES, apply, calls_of, local, try_batch
from tests.sqlite.stores import ENDLESS, FAMILY, Scripts, entries, opened, rows, run, script
from tests.support.sizes import size

DEFERRED = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)"


# -- compared with plain sqlite3 --------------------------------------------------------------------------------------

SHOP = """
    CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, code UNIQUE CHECK (code < 28), note);
    CREATE TABLE parts (item REFERENCES items ON DELETE CASCADE, weight REAL);
    CREATE TABLE audit (last, changed);
    CREATE TABLE tags (name, note);
    CREATE VIRTUAL TABLE words USING fts5(text);
    CREATE TRIGGER noted AFTER UPDATE ON items BEGIN INSERT INTO words VALUES ('code ' || new.code); END;
"""
HALF_FINISHED = [
    "INSERT INTO tags SELECT value, ?2 FROM (VALUES (1), (CASE WHEN ?1 % 2 THEN 2 ELSE '[' END)), json_each(column1)",
    "UPDATE tags SET note = (SELECT ?2 FROM json_each(CASE WHEN tags.rowid > ?1 % 9 THEN '[' ELSE 1 END))",
]
"""Each may fail after its first rows, which SQLite then keeps."""
STATEMENTS = [
    *(f"INSERT OR {each} INTO items (code, note) VALUES (?, ?)" for each in ("ABORT", "IGNORE", "REPLACE")),
    "INSERT OR FAIL INTO items (code, note) VALUES (?1, ?2), (?1 + 1, ?2), (?1 + 2, ?2)",
    "/* ; */ insert INTO items (code, note) VALUES (:n, @Text) ON CONFLICT DO UPDATE SET note = ':x' RETURNING *",
    "WITH new (n, v) AS (SELECT ?, ?) INSERT INTO parts SELECT * FROM new",
    "WITH old AS (SELECT * FROM items WHERE code > ?) SELECT *, replace(?, 'a', 'b') FROM old ORDER BY id",
    "UPDATE items SET note = $Text WHERE code % 5 = :n % 5 RETURNING id, note",
    "DELETE FROM items WHERE code = ? OR note = ?",
    "INSERT INTO audit SELECT last_insert_rowid(), changes() WHERE ? OR ?",
    "SELECT count(*), ?, ? FROM words('code')",
    "UPDATE missing SET a = ?, b = ?",
    "INSERT OR REPLACE INTO words (rowid, text) VALUES (? % 6, 'code ' || typeof(?))",
    "DELETE FROM words WHERE rowid = ? % 6 AND ? NOTNULL",
    "SELECT *, ?, ? FROM tags",
    *HALF_FINISHED,
]
NOTES = [None, True, 0.1 + 0.2, float("inf"), float("nan"), -(2**63), "a\0b", "é'", b"\xff", bytearray(b"x"), ""]


def random_function(seed, db):
    draw, seen = random.Random(seed), []
    db.execute("INSERT INTO audit VALUES (0, 0)")  # Hides the counters of the plain connection.

    def parameters(sql):
        number, note = draw.randrange(30), draw.choice(NOTES)
        return {"n": number, "Text": note, "unused": object()} if ":n" in sql else (number, note)

    def many(sql):
        for _ in range(draw.randrange(4)):
            if draw.random() < 0.3:
                act()
            yield parameters(sql)

    def act():
        sql, choice = draw.choice(STATEMENTS), draw.random()
        if choice < 0.02:
            raise KeyError(seen)
        if sql in HALF_FINISHED and type(db) is sqlite3.Connection:
            sql += " WHERE abs(1)"  # With a function call, SQLite undoes a failed statement by itself.
        if "changes()" in sql:  # A failed write and FTS5 leave arbitrary counters.
            run(db, "SAVEPOINT flush", "RELEASE flush", "INSERT INTO audit VALUES (1, 1), (2, 2)")
        if choice < 0.3 and sql.startswith(("INSERT", "DELETE")):
            seen.append(db.executemany(sql, many(sql)).rowcount)
        else:
            cursor = db.execute(sql, parameters(sql))
            seen.append((cursor.fetchone(), cursor.fetchmany(), list(cursor), cursor.rowcount))
            if sql.startswith("INSERT") and cursor.rowcount > 0:
                seen.append(cursor.lastrowid)

    for _ in range(draw.randrange(14)):
        is_nested = draw.random() < 0.2
        if is_nested:
            db.execute("SAVEPOINT nested")
        try:
            act()
        except (sqlite3.IntegrityError, sqlite3.OperationalError) as error:
            seen.append(str(error))
        if is_nested:
            db.execute(draw.choice(["RELEASE nested", "ROLLBACK TO nested"]))
        if draw.random() < 0.2:
            draw.choice([db.commit, db.rollback])()
            if not db.in_transaction:
                db.execute("BEGIN")
            db.execute("INSERT INTO audit VALUES (0, 0)")
    if draw.random() < 0.05:
        db.execute("INSERT OR ROLLBACK INTO items (code) VALUES (99)")
    return seen


def plain_outcome(plain, function):
    before = plain.serialize()
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.deserialize(before)
        db.executescript("PRAGMA foreign_keys = ON; BEGIN")
        try:
            result = function(db)
        except (KeyError, sqlite3.IntegrityError) as error:
            return None, error
        db.commit()
        db.backup(plain)
        return result, None


@pytest.mark.parametrize("seed", range(size(6, 200)))
def test_random_functions_in_random_batches_match_plain_sqlite(tmp_path, monkeypatch, seed):
    monkeypatch.setattr("pyraft_lite.sqlite.machine.recording.recorder.MAX_RESTARTS", seed % 3)
    draw = random.Random(seed)
    calls = [Call(partial(random_function, draw.random()), b"%d" % each, False) for each in range(40)]
    with (
        closing(sqlite3.connect(":memory:")) as plain,
        opened(Scripts(SHOP), tmp_path / "leader") as leader,
        opened(Scripts(SHOP), tmp_path / "follower") as follower,
    ):
        plain.executescript(SHOP)
        while waiting := [call for call in calls if call.outcome is None]:
            batch = try_batch(leader, waiting[: draw.randint(1, 8)])
            assert apply(leader, batch) is apply(follower, batch) is None
        for call in calls:
            assert repr(call.outcome) == repr(plain_outcome(plain, call.function))
        for table in ("items", "parts", "audit", "tags", "words", "sqlite_sequence"):
            sql = f"SELECT rowid, * FROM {table}"
            assert rows(leader, sql) == rows(follower, sql) == plain.execute(sql).fetchall()


# -- statements and values --------------------------------------------------------------------------------------------


def test_begin_commit_and_rollback_act_within_the_function():
    steps = "INSERT INTO t VALUES (1); BEGIN IMMEDIATE; INSERT INTO t VALUES (2); ROLLBACK; BEGIN; END TRANSACTION;"
    with local() as database:
        database.transaction(lambda db: db.executescript(f"{steps} PRAGMA user_version = 7"))
        with pytest.raises(sqlite3.OperationalError, match="no such column"):
            database.transaction(lambda db: db.executescript(f"{steps} SELECT missing"))
        assert database.query("SELECT * FROM t, pragma_user_version") == [(1, 7)]


@pytest.mark.parametrize("seed", range(size(2, 30)))
def test_a_rollback_spares_what_sqlite3_commits_implicitly(seed):
    def function(db):
        draw = random.Random(seed)
        for number in range(100):
            sql = draw.choice([f"INSERT INTO t VALUES ({number})", f"CREATE TABLE t{number} (v)"])
            scripts = partial(db.executescript, sql), partial(db.executescript, f"BEGIN; {sql}")
            draw.choice([partial(db.execute, sql), *scripts, db.commit, db.rollback])()

    everything = "SELECT v FROM t UNION SELECT name FROM sqlite_schema WHERE name GLOB 't*'"
    with local() as database, closing(sqlite3.connect(":memory:")) as plain:
        plain.execute(VALUES)
        function(plain)
        database.transaction(function, schema=True)
        assert database.query(everything) == run(plain, everything)


def test_returned_rows_pass_through_the_factories():
    def insert(db):
        db.row_factory, db.text_factory = sqlite3.Row, bytes.upper
        return dict(db.execute("INSERT INTO t VALUES ('a'), ('b') RETURNING v, x'61' AS blob").fetchone())

    with local() as database:
        assert database.transaction(insert) == {"v": b"A", "blob": b"a"}
        assert database.query("SELECT * FROM t") == [("a",), ("b",)]


def test_each_value_is_adapted_once_and_copied(monkeypatch):
    def reused():
        row = defaultdict(bytearray)
        for each in b"ab":
            row["v"].append(each)
            yield row

    def insert(db):
        color = enum.Enum("Color", {"RED": "red"}, type=str)
        db.execute("INSERT INTO t VALUES (?), (?), (?)", (1.0, Decimal(5), color.RED))
        db.execute("INSERT INTO t VALUES (?)", [3.0])
        db.executemany("INSERT INTO t VALUES (:v)", reused())

    monkeypatch.setitem(sqlite3.adapters, (Decimal, sqlite3.PrepareProtocol), float)
    monkeypatch.setitem(sqlite3.adapters, (float, sqlite3.PrepareProtocol), float)
    sqlite3.register_adapter(float, lambda value: 2 * value)
    with local() as database:
        database.transaction(insert)
        assert [each for (each,) in database.query("SELECT * FROM t")] == [2.0, 5.0, "red", 6.0, b"a", b"ab"]


def add_python(db):
    db.create_function("Fold", 1, str.casefold, deterministic=True)
    db.create_function("regexp", 2, lambda *_: True)
    db.create_function("t", 0, int)
    db.create_collation("by_length", lambda a, b: len(a) - len(b))


def swallow(db, sql, *parameters):
    with suppress(Exception):
        db.execute(sql, parameters)


async def later(db):
    db.execute("DELETE FROM t")


def on_thread(db):
    with ThreadPoolExecutor() as pool:
        pool.submit(db.execute, "DELETE FROM t").result()


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ("UPDATE t SET v = FOLD(v)", "cannot use the function fold"),
        ("DELETE FROM t WHERE v REGEXP 'a'", "cannot use the function regexp"),
        ("DELETE FROM t WHERE v = 'b' COLLATE 'By_Length'", "cannot use the collation"),
        ("DROP TABLE t", "pass schema=True"),
        ("PRAGMA foreign_keys = OFF", "always on"),
        ("INSERT INTO t VALUES (random())", "compute the value in Python"),
        ("INSERT INTO t VALUES (date('now', 'localtime'))", "time zone"),
        ("INSERT INTO t (rowid) VALUES (9223372036854775807), (NULL)", "not deterministic"),
        ("DELETE FROM _raft_requests", "belongs to the library"),
        (lambda db: db.execute("INSERT INTO t VALUES (:v)", [1]), "placeholder :v has a name"),
        (lambda db: db.execute("INSERT INTO t VALUES (:v)", {}), "did not supply"),
        (lambda db: db.execute("INSERT INTO t VALUES (?)", {1}), "parameters are a set"),
        (lambda db: db.execute("INSERT INTO t VALUES (?)", [object()]), "'object' is not supported"),
        (lambda db: sqlite3.Cursor(db).execute("DELETE FROM t"), "could not be recorded"),
        (lambda db: (sqlite3.Cursor(db).execute("DELETE FROM t"), db.commit()), "could not be recorded"),
        (lambda db: (sqlite3.Cursor(db).execute("DELETE FROM t"), run(db, "DELETE FROM t")), "could not be recorded"),
        (lambda db: sqlite3.Cursor(db).execute("CREATE TABLE u (v)"), "not authorized"),
        (lambda db: swallow(db, "INSERT OR ROLLBACK INTO t (rowid) VALUES (1)"), "rolled the whole"),
        (lambda db: swallow(db, "INSERT INTO t VALUES (?)", bytes(4_000_000)), "exceed 3800000 bytes"),
        (lambda db: db.executemany("INSERT INTO t VALUES (?)", ([bytes(99_999)] for _ in count())), "exceed"),
        (lambda db: bytes(4_000_000), "exceed"),
        (lambda db: {1}, "cannot store a result of type set"),
        (lambda db: sys.exit("bad input"), "SystemExit: bad input"),
        (lambda db: db.executemany("INSERT INTO t VALUES (?) RETURNING v", "ab"), "omit RETURNING"),
        (later, "returned a coroutine"),
        (on_thread, "only on the thread of its function"),
    ],
)
def test_a_mistake_fails_only_its_call(mistake, message):
    def function(db):
        db.execute("INSERT INTO t VALUES ('lost')")
        return mistake(db) if callable(mistake) else run(db, mistake)

    with local(configure=add_python) as database:
        with pytest.raises((sqlite3.Error, TypeError, CommandFailedError, CommandTooLargeError), match=message):
            database.transaction(function, request_id=b"id")
        after = "INSERT INTO t (v) VALUES ('KEPT')", "SELECT fold(v) FROM t ORDER BY random()"
        assert database.transaction(run, *after, request_id=b"id") == [("kept",)]


def test_a_read_of_the_vocabulary_must_precede_the_write():
    class Notes(SqliteFSM):
        migrations = ("CREATE VIRTUAL TABLE t USING fts5(v); CREATE VIRTUAL TABLE terms USING fts5vocab(t, row)",)

    write, read = "INSERT INTO t VALUES ('tea')", "SELECT term FROM terms"
    with LocalDatabase(Notes()) as database:
        with pytest.raises(sqlite3.NotSupportedError, match="read an fts5vocab table only before you write"):
            database.transaction(run, write, read)
        database.transaction(run, read, write)
        assert database.query("SELECT term, cnt FROM terms") == [("tea", 1)]


def test_the_cache_of_statements_is_bounded_by_bytes(monkeypatch):
    monkeypatch.setattr(classifier, "MAX_CACHED", 10_000)
    statements = classifier.Classifier((), ())
    for number in range(100):
        statements.classify(f"SELECT '{number:1000}'")
        assert sum(map(len, statements._cache)) <= 10_000


def loop_and_catch(db):
    with suppress(BaseException):
        sum(1 for _ in count())


@pytest.mark.parametrize("work", [loop_and_catch, lambda db: run(db, f"INSERT INTO t {ENDLESS}")])
def test_an_endless_function_is_interrupted_and_its_connection_replaced(work):
    with local(max_transaction_time=0.2) as database:
        first = database.transaction(lambda db: db)
        with pytest.raises(CommandFailedError, match=r"TimeoutError: .* raise max_transaction_time"):
            database.transaction(lambda db: (run(db, "INSERT INTO t VALUES (1)"), work(db)))
        assert database.transaction(lambda db: db) is not first
        assert database.query("SELECT * FROM t") == []


# -- the clock --------------------------------------------------------------------------------------------------------


def test_now_is_the_time_of_the_batch_but_still_fails_in_commands():
    schema = """
        CREATE TABLE time (v, created DEFAULT (datetime('now')), changed, twice AS (2 * v)); CREATE INDEX i ON time (v);
        CREATE TRIGGER stamp AFTER INSERT ON time BEGIN UPDATE time SET changed = DATE('NOW', '+1 day'); END
    """
    insert = "INSERT INTO time (v) VALUES (strftime('%f'))"
    with local(schema) as database:
        database.time = NOON
        database.transaction(run, insert)
        assert database.query("SELECT * FROM time") == [("00.250", "2023-11-15 12:00:00", "2023-11-16", 0.5)]
        with pytest.raises(CommandFailedError, match="reads the node's clock"):
            database.submit(script(insert))


@pytest.mark.parametrize(
    "change", ["CREATE INDEX i ON t (date(v))", "ALTER TABLE t ADD day AS ((1) + date(v)) NOT NULL"]
)
def test_a_stored_now_cannot_reach_an_index_or_generated_column(change):
    with local() as database:
        database.transaction(run, "DELETE FROM t WHERE v < date()")
        with pytest.raises(sqlite3.NotSupportedError, match="an index or generated column"):
            database.transaction(run, change, "INSERT INTO t VALUES ('now')", schema=True)
        database.transaction(run, change, schema=True)
        with pytest.raises(sqlite3.NotSupportedError, match="an index or generated column"):
            database.transaction(run, "INSERT INTO t VALUES ('now')")
        allowed = "INSERT INTO t VALUES (CURRENT_TIMESTAMP)", "SELECT v = datetime('now') FROM t"
        assert database.transaction(run, *allowed) == [(1,)]


# -- the schema -------------------------------------------------------------------------------------------------------


def test_a_rebuild_keeps_child_rows_and_checks_their_keys():
    rebuild = """
        PRAGMA foreign_keys = OFF; BEGIN; CREATE TABLE new (id INTEGER PRIMARY KEY);
        INSERT INTO new SELECT id FROM parent WHERE %s; DROP TABLE parent; ALTER TABLE new RENAME TO parent; COMMIT;
    """
    with local(FAMILY) as database:
        database.transaction(run, "INSERT INTO parent VALUES (1, 'a')", "INSERT INTO child VALUES (1, 1)")
        with pytest.raises(sqlite3.IntegrityError, match="rows of child lack their parent"):
            database.transaction(lambda db: db.executescript(rebuild % "false"), schema=True)
        database.transaction(lambda db: db.executescript(rebuild % "true"), schema=True)
        assert database.query("SELECT * FROM parent, child") == [(1, 1, 1)]
        assert database.transaction(run, "DELETE FROM parent", "SELECT * FROM child") == []
        assert database.query("SELECT * FROM child") == []


def test_a_deferred_key_fails_only_its_function(tmp_path):
    with opened(Scripts(DEFERRED), tmp_path) as machine:
        calls = calls_of("INSERT INTO c VALUES (1)", "INSERT INTO c VALUES (1); INSERT INTO p VALUES (1)")
        assert isinstance(apply(machine, try_batch(machine, calls)), sqlite3.IntegrityError)
        assert calls[1].outcome is None
        assert apply(machine, try_batch(machine, calls[1:])) is None
        assert rows(machine, "SELECT * FROM c") == [(1,)]


@pytest.mark.parametrize("way", ["failed function", "command", "failed command"])
def test_the_trial_and_the_writer_choose_the_same_row_after_analyze(way):
    schema = "CREATE TABLE j (q, s, due, owner); CREATE INDEX by_q ON j (q); CREATE INDEX by_s ON j (s, due)"
    fill = "WITH c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT %d) INSERT INTO j SELECT %s, NULL FROM c"
    claim = "UPDATE j SET owner = 1 WHERE rowid = (SELECT rowid FROM j WHERE q = 0 AND s = 0 AND owner ISNULL LIMIT 1)"
    with local(schema) as database:
        database.transaction(run, fill % (1000, "0, 0, -i"), "ANALYZE")
        database.transaction(run, fill % (5000, "0, i, 0"))
        with suppress(sqlite3.OperationalError, CommandFailedError):
            if way == "failed function":
                database.transaction(run, "ANALYZE", "SELECT missing")
            else:
                database.submit(script("ANALYZE", "SELECT 1" if way == "command" else "raise"))
        assert database.transaction(run, f"{claim} RETURNING due") == database.query("SELECT due FROM j WHERE owner")


# -- nodes that differ ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        ("INSERT INTO parent VALUES (3, 'c'); INSERT OR ROLLBACK INTO parent VALUES (4, 'extra')", [1, 2, 5]),
        ("DELETE FROM parent WHERE id = 1", [2, 5]),
        ("UPDATE parent SET name = 'z' WHERE id = (SELECT min(id) FROM parent) RETURNING id", [1, 2, 5]),
    ],
)
def test_a_node_with_different_rows_reports_that_and_keeps_the_other_records(tmp_path, write, expected):
    with opened(Scripts(), tmp_path / "a") as leader, opened(Scripts(), tmp_path / "b") as follower:
        follower.apply_batch(entries(script("INSERT INTO parent VALUES (1, 'extra')")), "mark")
        calls = calls_of("INSERT INTO parent VALUES (2, 'b')", write, "INSERT INTO parent VALUES (5, 'e')")
        while waiting := [call for call in calls if call.outcome is None]:
            batch = try_batch(leader, waiting)
            apply(leader, batch)
            apply(follower, batch)
        assert (leader.differing_entry, follower.differing_entry) == (0, 2)
        assert [each for (each,) in rows(follower, "SELECT id FROM parent ORDER BY id")] == expected


def test_a_node_skips_an_entry_of_a_different_term_and_stops_at_sql_that_it_cannot_run(tmp_path):
    with opened(Scripts(VALUES), tmp_path / "a") as leader, opened(Scripts(), tmp_path / "b") as follower:
        batch = try_batch(leader, calls_of("INSERT INTO t VALUES (1)"))
        assert apply(leader, batch, term=2).had_no_effect
        assert rows(leader, "SELECT * FROM t") == []
        with pytest.raises(IncompatibleError, match=r"cannot run the SQL of entry 2.*no such table: t"):
            apply(follower, batch)


def test_a_class_without_execute_or_migrations_rejects_commands_and_a_late_first_migration(tmp_path):
    with opened(SqliteFSM(), tmp_path) as machine:
        service = LocalService(machine, int)
        service.transact(lambda db: run(db, VALUES), b"", True)
        with pytest.raises(TypeError, match="no execute method"):
            service.apply(b"command", b"")
        with pytest.raises(IncompatibleError, match="entry 1 is a command"):
            machine.apply_batch(entries(b"command"), "mark")
    with pytest.raises(IncompatibleError, match="first must stay empty"), opened(Scripts(FAMILY), tmp_path):
        pass
    with opened(Scripts("", FAMILY), tmp_path) as machine:
        assert rows(machine, "SELECT * FROM t, parent") == []


# -- request ids ------------------------------------------------------------------------------------------------------


def test_a_retry_gets_an_equal_result_of_the_same_type_for_an_hour():
    moments = datetime.now(UTC), datetime.min, datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Paris"), fold=1)
    plain = None, b"", b"\x00pyraft-lite\x01x", True, 1.0, 2**70, "\udc80", {(1, 2): [(), b"x"]}
    results = [*plain, *moments, date.max, time(1, 2, 3, 4), timedelta(-1, 2, 3), uuid4(), Decimal("1.50")]
    results.append(StringValue(value="receipt"))

    def insert(db, result):
        db.execute("INSERT INTO t VALUES (1)")
        return result

    with local() as database:
        for number, result in enumerate(results):
            assert database.transaction(insert, result, request_id=b"%d" % number) is result
            assert repr(database.transaction(insert, "again", request_id=b"%d" % number)) == repr(result)
        assert database.query("SELECT count(*) FROM t") == [(len(results),)]
        database.time += 3601 * 10**9
        assert database.transaction(insert, "again", request_id=b"0") == "again"
        assert database.query("SELECT count(*) FROM _raft_requests") == [(len(results) - 2,)]


def test_commands_and_transactions_share_their_ids():
    with local() as database:
        database.submit(script("SELECT 1"), b"command")
        assert database.transaction(run, "SELECT 2", request_id=b"command") == b"[[(1,)]]"
        for write in (partial(database.submit, script("raise")), partial(database.transaction, run, "SELECT 1")):
            with pytest.raises(CommandFailedError, match="on purpose"):
                write(request_id=b"failed")


async def test_a_servicer_works_within_a_local_database(caplog):
    store, context = Scripts(VALUES), SimpleNamespace(invocation_metadata=tuple)
    with LocalDatabase(store) as database:
        insert = partial(store.transaction, run, "INSERT INTO t VALUES (1)")
        await asyncio.gather(*(insert(request_id=request_id(context, required=False)) for _ in range(2)))
        await store.submit(script("INSERT INTO t VALUES (2)"))
        assert await store.query("SELECT sum(v) FROM t") == await store.read(lambda db: run(db, "SELECT 4"))
        with pytest.raises(RuntimeError, match="cannot start a further write"):
            await store.transaction(lambda db: database.submit(b"[]"))
        database.time = 1.5
        with pytest.raises(TypeError, match="want nanoseconds"):
            await insert()
    with pytest.raises(RuntimeError, match="has no node"):
        await insert()


def test_a_schema_change_does_not_depend_on_legacy_alter_table():
    schema = "CREATE TABLE t (v); CREATE VIEW seen AS SELECT * FROM t"
    with local(schema, configure=lambda db: db.execute("PRAGMA legacy_alter_table = ON")) as database:
        assert database.transaction(run, "ALTER TABLE t RENAME TO u", "SELECT * FROM seen", schema=True) == []
        assert database.query("SELECT * FROM seen") == []
