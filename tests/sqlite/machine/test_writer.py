"""Each command has the effect of a transaction of its own, and only a local failure stops a node (G25)."""

import asyncio
import errno
import resource
import signal
import sqlite3
import threading
from contextlib import closing, suppress
from random import Random

import pytest

from pyraft_lite import Entry, EntryType
from pyraft_lite.core.errors import ShutdownError, StorageError
from pyraft_lite.sqlite import CommandFailedError
from pyraft_lite.sqlite.db import connection, tables
from pyraft_lite.sqlite.db.errors import Failure
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import FAMILY, Scripts, entries, opened, rows, run_script, script, store_of, zero_page
from tests.support.sizes import size

EXTRAS = """
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, value);
    CREATE VIRTUAL TABLE notes USING fts5 (text);
    CREATE TRIGGER three AFTER INSERT ON parent WHEN new.id = 3 BEGIN SELECT RAISE(ROLLBACK, 'three'); END;
"""
DEFERRED = "CREATE TABLE IF NOT EXISTS late (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"
STATEMENTS = [
    "INSERT INTO parent VALUES ({0}, 'n{0}')",
    "?INSERT INTO parent VALUES ({0} % 3, 'n{0}')",
    "INSERT OR ROLLBACK INTO parent VALUES ({0}, 'r{0}')",
    "INSERT OR FAIL INTO parent VALUES ({0} + 10, NULL), ({0}, NULL)",
    "?INSERT OR FAIL INTO parent VALUES ({0} + 10, NULL), ({0} % 3, NULL)",
    "INSERT INTO child (parent) VALUES ({0}) RETURNING id",
    "DELETE FROM parent WHERE id % 10 = {0}",
    "INSERT INTO counted (value) VALUES ({0}) RETURNING id",
    "INSERT INTO notes VALUES ('word{0}')",
    "SELECT count(*) FROM notes WHERE notes MATCH 'word{0}'",
    "SELECT count(*), max(id) FROM child",
    "SAVEPOINT mine",
    "ROLLBACK TO mine",
    "raise",
]
LATE = ["INSERT INTO late VALUES ({0})", "DELETE FROM late"]


def run_plainly(db, entry, known):
    """The oracle: one transaction of the standard module for each command."""
    if entry.extensions in known:
        return known[entry.extensions]
    db.execute("BEGIN")
    try:
        outcome = run_script(db, entry.data)
        db.execute("COMMIT")
    except (sqlite3.Error, KeyError) as error:
        db.rollback()
        outcome = Failure(type(error).__name__, str(error))
    if entry.extensions:
        known[entry.extensions] = outcome
    return outcome


@pytest.mark.parametrize("seed", range(size(2, 40)))
@pytest.mark.parametrize("keys", ["immediate", "deferred", "deferred by a command"])
def test_random_commands_match_plain_transactions_at_any_batch_size(tmp_path, keys, seed):
    random = Random(seed)
    schema = FAMILY + EXTRAS + (DEFERRED if keys == "deferred" else "")
    forms = STATEMENTS if keys == "immediate" else STATEMENTS + LATE
    log = []
    for index in range(1, 301):
        statements = [random.choice(forms).format(random.randrange(8)) for _ in range(random.randint(1, 3))]
        if keys == "deferred by a command" and index == 105:
            statements = [DEFERRED]
        request_id = random.choice([b"", b"id %d" % random.randrange(200)]) if index != 105 else b""
        log.append(Entry(index, 1, EntryType.COMMAND, script(*statements), request_id))
    compared = ["parent", "child", "counted", "notes", "sqlite_sequence"] + ["late"] * (keys != "immediate")
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(f"PRAGMA foreign_keys = ON; {schema}")
        known = {}
        expected = [run_plainly(plain, entry, known) for entry in log]
        state = [plain.execute(f"SELECT * FROM {table}").fetchall() for table in compared]
    assert 50 < sum(isinstance(each, Failure) for each in expected) < 250
    contents = []
    for batch_size in (1, 2, 7, 64):
        outcomes = []
        while len(outcomes) < len(log):
            with opened(Scripts(schema), tmp_path / str(batch_size)) as machine:
                for _ in range(random.randint(1, 128 // batch_size)):
                    outcomes += machine.apply_batch(log[len(outcomes) :][:batch_size], "mark")
        with opened(Scripts(schema), tmp_path / str(batch_size)) as machine:
            assert outcomes == expected
            assert [rows(machine, f"SELECT * FROM {table}") for table in compared] == state
            contents.append(machine.read_content())
    assert contents == contents[:1] * 4


def test_a_restart_changes_neither_the_last_rowid_nor_the_row_count(tmp_path):
    insert, ask = (
        script("INSERT INTO parent VALUES (7, 'a'), (8, 'b')"),
        script("SELECT last_insert_rowid(), changes()"),
    )
    with opened(Scripts(), tmp_path) as machine:
        _, before = machine.apply_batch(entries(insert, ask), "mark")
    with opened(Scripts(), tmp_path) as machine:
        assert machine.apply_batch(entries(ask), "mark") == [before]


@pytest.mark.parametrize(
    "error",
    [SystemExit(3), asyncio.CancelledError(), PermissionError("not yours"), RecursionError(), ValueError("\udc80")],
)
def test_any_exception_of_a_command_only_rolls_it_back(error):
    def fail(db):
        db.execute("INSERT INTO parent VALUES (1, 'a')")
        raise error

    with LocalDatabase(store_of(fail)) as database:
        for _ in range(2):
            with pytest.raises(CommandFailedError) as raised:
                database.submit(b"", b"id")
            assert raised.value.type_name == type(error).__name__
            assert raised.value.message == str(error).replace("\udc80", "?")
        assert database.query("SELECT * FROM parent") == []


def test_a_command_has_the_same_room_for_recursion_in_every_batch(tmp_path):
    def depth():
        try:
            return depth() + 1
        except RecursionError:
            return 0

    with opened(store_of(lambda db: b"%d" % depth()), tmp_path) as machine:
        assert machine.apply_batch(entries(b"", b""), "mark") == machine.apply_batch(entries(b""), "mark") * 2


def test_only_unexpected_exceptions_are_logged_and_each_once(tmp_path, caplog):
    insert = "INSERT OR ROLLBACK INTO parent VALUES (1, 'a')"
    with opened(Scripts(), tmp_path) as machine:
        machine.apply_batch(entries(script(insert), script("raise"), script(insert), first=41), "mark")
    assert [each.message for each in caplog.records] == ["the command at entry 42 failed, and was rolled back"]
    assert "on purpose" in caplog.text


def test_a_result_of_the_wrong_type_fails_the_command():
    with LocalDatabase(store_of(lambda db: db.execute("INSERT INTO parent VALUES (1, 'a')"))) as database:
        with pytest.raises(CommandFailedError, match="TypeError: execute returned Cursor: return bytes or None"):
            database.submit(b"")
        assert database.query("SELECT * FROM parent") == []


@pytest.mark.parametrize("then", [[], ["INSERT INTO parent VALUES (2, 'b')"]])
def test_a_command_cannot_continue_after_a_rollback_of_everything(tmp_path, then):
    swallowing = script("?INSERT OR ROLLBACK INTO parent VALUES (1, 'a')", *then)
    with opened(Scripts(), tmp_path) as machine:
        _, failure = machine.apply_batch(entries(script("INSERT INTO parent VALUES (1, 'a')"), swallowing), "mark")
        assert failure == Failure("OperationalError", connection.ROLLED_BACK)
        assert rows(machine, "SELECT id FROM parent") == [(1,)]


def test_an_exhausted_autoincrement_is_no_full_disk(tmp_path):
    exhaust = f"INSERT INTO counted VALUES ({2**63 - 1}, 0), (NULL, 0)"
    good = script("INSERT INTO counted (value) VALUES (1)")
    with opened(Scripts(FAMILY + EXTRAS), tmp_path) as machine:
        outcomes = machine.apply_batch(entries(good, script(exhaust), good), "mark")
        assert [isinstance(each, Failure) for each in outcomes] == [False, True, False]
        assert rows(machine, "SELECT id FROM counted") == [(1,), (2,)]


@pytest.fixture
def small_files():
    """Makes writes beyond 2 MB fail."""
    limits, handler = resource.getrlimit(resource.RLIMIT_FSIZE), signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    yield lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (2_000_000, limits[1]))
    resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    signal.signal(signal.SIGXFSZ, handler)


def test_a_failed_write_stops_the_node_even_if_the_command_swallows_it(tmp_path, small_files):
    def execute(db, entry):
        with suppress(sqlite3.Error):
            db.execute("INSERT INTO parent (name) VALUES (zeroblob(?))", (int(entry.data),))

    store = Scripts()
    store.execute = execute
    with opened(store, tmp_path) as machine:
        small_files()
        with pytest.raises(StorageError, match="failed to apply entry 2: OperationalError: disk I/O error"):
            machine.apply_batch(entries(b"1", b"20000000", b"2"), "mark")
        assert rows(machine, "SELECT (SELECT count(*) FROM parent), mark FROM _raft_state") == [(0, "")]


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.EMFILE, "Too many open files")])
def test_a_local_failure_keeps_the_mark_of_the_commands_before_it(tmp_path, error):
    def execute(db, entry):
        if entry.index == 3:
            raise error
        return run_script(db, entry.data)

    store = Scripts()
    store.execute = execute
    insert = script("INSERT OR ROLLBACK INTO parent VALUES (1, 'a')")
    with opened(store, tmp_path) as machine:
        machine.mark_after = lambda entry: f"after {entry.index}"
        with pytest.raises(StorageError, match="failed to apply entry 3"):
            machine.apply_batch(entries(insert, insert, insert, insert), "after 4")
        assert rows(machine, "SELECT (SELECT count(*) FROM parent), mark FROM _raft_state") == [(1, "after 2")]


def test_a_corrupt_page_stops_the_node_at_its_entry(tmp_path):
    with opened(Scripts(), tmp_path) as machine:
        machine.apply_batch(entries(script("INSERT INTO parent VALUES (1, 'needle')")), "mark")
    zero_page(tmp_path / "state.db", b"needle")
    with opened(Scripts(), tmp_path) as machine, pytest.raises(StorageError, match=r"entry 6: .*Corrupt database"):
        machine.apply_batch(entries(script("SELECT 1"), script("SELECT * FROM parent NOT INDEXED"), first=5), "mark")


@pytest.mark.parametrize("stops", [False, True])
def test_commands_wait_for_an_outside_lock(tmp_path, monkeypatch, caplog, stops):
    monkeypatch.setattr(connection, "LOCK_TIMEOUT", 0.01)

    def release():
        while "has locked the database" not in caplog.text and not finished.wait(0.01):
            pass
        machine.stopping.set() if stops else outside.rollback()

    finished = threading.Event()
    with opened(Scripts(), tmp_path) as machine:
        with closing(sqlite3.connect(machine.database.file, check_same_thread=False)) as outside:
            outside.execute("BEGIN IMMEDIATE")
            threading.Thread(target=release).start()
            try:
                outcomes = machine.apply_batch(entries(script("SELECT 1")), "mark")
            except ShutdownError:
                outcomes = "stopped"
            finally:
                finished.set()
        assert outcomes == ("stopped" if stops else [b"[[(1,)]]"])


@pytest.mark.parametrize("result", [None, b"", b"result"])
def test_a_request_id_returns_the_first_result_for_an_hour(result):
    runs = []
    with LocalDatabase(store_of(lambda db: runs.append(1) or result)) as database:
        for later, count in ((0, 1), (tables.REQUEST_ID_TTL, 1), (1, 2), (1, 2)):
            database.time += later
            assert (database.submit(b"", b"id"), len(runs)) == (result, count)


def test_a_command_deletes_only_a_few_expired_ids():
    with LocalDatabase(store_of(lambda db: None)) as database:
        for number in range(50):
            database.submit(b"", b"%d" % number)
        database.time += 2 * tables.REQUEST_ID_TTL
        database.submit(b"", b"new")
        assert database.query("SELECT count(*) FROM _raft_requests") == [(49,)]
