"""A command changes the database together with its batch and its mark, or not at all."""

import sqlite3
from contextlib import closing, suppress

import pytest

from pyraft_lite import Entry, EntryType
from store import Store

INSERT = "INSERT INTO items (key) VALUES ('a')"
UNKNOWN_COMMAND = Entry(1, 1, EntryType.COMMAND, b"\xa2\x06\x00")  # Sets field 100.


@pytest.fixture
def store(tmp_path):
    with closing(Store()) as store:
        store.open(tmp_path)
        yield store


def test_an_unknown_command_waits_for_an_upgrade(store):
    with pytest.raises(NotImplementedError, match="upgrade this node") as raised:
        store.apply_batch([UNKNOWN_COMMAND], "mark")
    assert raised.value.__notes__ == ["in the command at entry 1"]
    assert store.query("SELECT mark FROM raft") == [("",)]


def insert_and_commit(db):
    with db:
        db.execute(INSERT)


@pytest.mark.parametrize("run", [insert_and_commit, lambda db: db.executescript(INSERT)])
def test_a_command_cannot_commit(store, run):
    store.apply_batch([], "first")
    store.apply_entry = lambda _entry: run(store.db)
    with pytest.raises(RuntimeError, match="must not end the transaction"):
        store.apply_batch([UNKNOWN_COMMAND], "second")
    assert store.query("SELECT mark FROM raft") == [("first",)]


def test_a_rejected_command_leaves_no_trace(store):
    def insert_twice(_entry):
        with suppress(sqlite3.IntegrityError), store.atomic():
            store.db.execute(INSERT)
            store.db.execute(INSERT)

    store.apply_entry = insert_twice
    store.apply_batch([UNKNOWN_COMMAND], "mark")
    assert store.query("SELECT mark FROM raft") == [("mark",)]
    assert store.query("SELECT key FROM items") == []
