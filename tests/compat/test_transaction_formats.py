"""The fence, the entries and the stored results of transactions keep their meaning, as does a database of format 2.

``python -m tests.compat.test_transaction_formats`` has recorded ``sqlite_format_2.json``. Never record it again.
"""

import json
import sqlite3
from contextlib import closing, suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from google.protobuf.duration_pb2 import Duration

from pyraft_lite import Entry, EntryType, NotLeaderError
from pyraft_lite.runtime.machine import results
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.recording.entry import Batch
from pyraft_lite.sqlite.machine.recording.trial import Call
from tests.sqlite.stores import Scripts, opened, rows

RECORDED = Path(__file__).with_name("sqlite_format_2.json")

EXTENSIONS = b"\x00pyraft-lite migration 1"
FENCE = b'{"number":1000000,"sql":"","time":0,"after":0}'
TERM, TIME = 7, 10**18

SCHEMA = """
    CREATE TABLE items (id INTEGER PRIMARY KEY, value);
    CREATE TABLE tags (item REFERENCES items ON DELETE CASCADE, uses);
"""
VALUES = [None, -(2**63), 0.1 + 0.2, 2.0, "né", b"\x00\xff"]
ITEMS = [*VALUES, "named", "many", "2001-09-09 01:46:40", "before the violation", "committed"]

RESULTS = [
    None,
    b"bytes",
    b"\x00pyraft-lite\x01 is the prefix",
    [True, -1, 0.5, "né\ud800", b"\xff", None],
    {1: (2, [3]), (4,): {}},
    2**70,
    Duration(seconds=3),
    datetime(2001, 2, 3, 4, 5, 6, 7),
    datetime(2001, 2, 3, tzinfo=UTC),
    datetime(2001, 10, 28, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    date(2001, 2, 3),
    time(4, 5, 6),
    timedelta(-1, 2, 3),
    UUID(int=1),
    Decimal("1.50"),
]


def write_each_kind_of_step(db):
    for value in VALUES:
        db.execute("INSERT INTO items (value) VALUES (?) RETURNING *", [value])
    db.execute("INSERT INTO items (value) VALUES (:value)", {"value": "named"})
    db.executemany("INSERT INTO items (value) VALUES (?)", [["many"]])
    db.execute("INSERT INTO items (value) VALUES (datetime('now'))")
    with suppress(sqlite3.IntegrityError):
        db.execute("INSERT OR FAIL INTO items VALUES (NULL, 'before the violation'), (1, 'duplicate')")
    for statement in ("SAVEPOINT s", "DELETE FROM items", "ROLLBACK TO s", "RELEASE s"):
        db.execute(statement)
    db.execute("INSERT INTO items (value) VALUES ('committed')")
    db.execute("INSERT INTO tags VALUES (last_insert_rowid(), 0)")
    db.commit()
    db.execute("DELETE FROM items")
    db.rollback()


def rebuild(db):
    db.executescript(
        "CREATE TABLE new (id INTEGER PRIMARY KEY, value, added); INSERT INTO new SELECT *, 1 FROM items;"
        "DROP TABLE items; ALTER TABLE new RENAME TO items"
    )


def tag_and_return(result):
    def function(db):
        db.execute("UPDATE tags SET uses = uses + 1")
        return result

    return function


def calls_with_ids(values):
    return [Call(tag_and_return(each), b"%d" % number, False) for number, each in enumerate(values)]


def try_calls(machine, calls):
    batch = Batch(TERM, TIME, calls[0].is_schema, [])
    for call in calls:  # One by one, since a slow machine would close the batch early.
        machine.try_calls([call], batch)
    return batch


def apply(machine, index, data, term=TERM):
    # The entry is an hour younger than its trial, whose time must count.
    entry = Entry(index, term, EntryType.COMMAND, data, EXTENSIONS, TIME + 3600 * 10**9)
    (outcome,) = machine.apply_batch([entry], f"0f3a:{index}:{term}")
    return outcome


def write_entries(machine):
    """Runs the functions, and returns their entries in hexadecimal."""
    entries = []
    apply(machine, 1, FENCE)
    batches = [Call(write_each_kind_of_step, b"", False)], calls_with_ids(RESULTS), [Call(rebuild, b"", True)]
    for index, calls in enumerate(batches, 2):
        data = try_calls(machine, calls).encode()
        assert apply(machine, index, data) is None
        entries.append(data.hex())
    return entries


def check_database(machine):
    assert (machine.version, machine.allows_transactions) == (1, True)
    assert rows(machine, "SELECT * FROM _raft_state") == [(0, 1, "0f3a:4:7"), (1, 2, "")]
    assert repr(rows(machine, "SELECT value, added FROM items")) == repr([(each, 1) for each in ITEMS])
    assert rows(machine, "SELECT * FROM tags") == [(len(ITEMS), len(RESULTS))]
    retries = calls_with_ids(["ran again"] * len(RESULTS))
    assert try_calls(machine, retries).records == []
    assert [repr(each.outcome) for each in retries] == [repr((each, None)) for each in RESULTS]


@pytest.fixture
def recorded():
    return json.loads(RECORDED.read_text())


def test_recorded_entries_replay_with_their_effects_and_results(tmp_path, recorded):
    with opened(Scripts(SCHEMA), tmp_path) as machine:
        for index, data in enumerate([FENCE, *map(bytes.fromhex, recorded["entries"])], 1):
            assert apply(machine, index, data) is None
        check_database(machine)


def test_a_recorded_entry_is_void_in_a_different_term(tmp_path, recorded):
    with opened(Scripts(SCHEMA), tmp_path) as machine:
        apply(machine, 1, FENCE)
        assert isinstance(apply(machine, 2, bytes.fromhex(recorded["entries"][0]), TERM + 1), NotLeaderError)
        assert rows(machine, "SELECT * FROM items") == []


def test_format_2_opens_with_its_mark_fence_and_results(tmp_path, recorded):
    with closing(sqlite3.connect(tmp_path / "state.db")) as db:
        db.executescript("\n".join(recorded["database"]))
    with opened(Scripts(SCHEMA), tmp_path) as machine:
        assert machine.mark == "0f3a:4:7"
        check_database(machine)


def test_the_same_functions_give_the_recorded_bytes(tmp_path, recorded):
    """Followers on the previous release must understand them."""
    assert migrations.Migration(migrations.FENCE, "", 0, 0).encode() == FENCE
    with opened(Scripts(SCHEMA), tmp_path) as machine:
        assert write_entries(machine) == recorded["entries"]


def test_the_zone_and_the_fold_of_a_time_follow_its_text():
    value = time(2, 30, tzinfo=ZoneInfo("Europe/Paris"), fold=1)
    data = b"\xc7\x18\x05" + b"\xa802:30:00" + b"\x92\xacEurope/Paris\x01"
    assert results.pack(value) == data
    assert repr(results.unpack(data)) == repr(value)


def record():
    with TemporaryDirectory() as directory, opened(Scripts(SCHEMA), Path(directory)) as machine:
        entries = write_entries(machine)
        check_database(machine)
        with closing(sqlite3.connect(machine.database.file)) as db:
            RECORDED.write_text(json.dumps({"entries": entries, "database": [*db.iterdump()]}, indent=1) + "\n")


if __name__ == "__main__":
    record()
