"""Bulk writes use temporary files, and survive their failure."""

import resource
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from pyraft_lite.core.errors import OverloadedError
from pyraft_lite.sqlite.db import temporary
from pyraft_lite.sqlite.machine.recording import trial
from pyraft_lite.sqlite.machine.recording.entry import Batch
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts, opened, script

MAILS = """
    CREATE TABLE mails (seen NOT NULL, body);
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500)
    INSERT INTO mails SELECT 0, zeroblob(900) FROM n;
"""
UPDATE = "UPDATE mails SET seen = seen + 1"
SEEN = "SELECT DISTINCT seen FROM mails"


@pytest.fixture
def database():
    with LocalDatabase(Scripts(MAILS)) as database:
        database.transaction(update)  # Opens the connection for trials.
        yield database


@contextmanager
def no_new_files():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def update(db):
    db.execute(UPDATE)


def test_each_bulk_command_tries_a_file_and_then_memory(database, caplog):
    with no_new_files():
        database.submit(script(UPDATE))
        database.submit(script(UPDATE))
    assert database.query(SEEN) == [(3,)]
    assert caplog.text.count("the retry uses memory") == 2


@pytest.mark.parametrize("schema", [False, True])
def test_a_trial_fails_retriably_and_then_uses_memory(database, caplog, schema):
    with no_new_files(), pytest.raises(OverloadedError, match="temporary file"):
        database.transaction(update, schema=schema)
    assert database.transaction(lambda db: db.execute(SEEN).fetchall()) == [(1,)]
    with no_new_files():
        database.transaction(update, schema=schema)
    assert database.query(SEEN) == [(2,)]
    assert caplog.text.count("the retry uses memory") == 2  # The first trial, and the replay.


def test_a_trial_uses_memory_if_the_directory_is_short_of_room(database, monkeypatch):
    monkeypatch.setattr(temporary, "SPARE_BYTES", 2**62)
    database._machine._trials._next_room_check = 0
    with no_new_files():
        database.transaction(update)
    assert database.query(SEEN) == [(2,)]


def test_a_slow_function_is_undone_without_its_savepoint_and_keeps_its_batch(tmp_path, monkeypatch):
    def slow(db):
        statements.clear()
        clock.monotonic = lambda: 1
        return db.execute(f"{UPDATE} WHERE seen = 1").rowcount

    statements, clock = [], SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(trial, "system", clock)
    monkeypatch.setattr("pyraft_lite.runtime.slowness.work.system", clock)
    store = Scripts(MAILS)
    store.configure = lambda db: db.set_trace_callback(statements.append)
    calls = [trial.Call(each, b"", is_schema=False) for each in (update, slow)]
    with opened(store, tmp_path) as machine:
        machine.try_calls(calls, Batch(1, 0, False, []))
    assert [each.outcome for each in calls] == [(None, None), (500, None)]
    assert not any("ROLLBACK TO" in each for each in statements)
