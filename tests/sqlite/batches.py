"""Tries and applies batches of transactions without a node."""

from pyraft_lite import Entry, EntryType
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.recording.entry import Batch
from pyraft_lite.sqlite.machine.recording.trial import Call
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts, run

VALUES = "CREATE TABLE t (v)"
NOON = 1_700_049_600_250_000_000


def local(schema=VALUES, **attributes):
    store = Scripts(schema)
    vars(store).update(attributes)
    return LocalDatabase(store)


def try_batch(machine, calls):
    batch = Batch(1, NOON, False, [])
    machine.try_calls(calls, batch)
    return batch


def apply(machine, batch, term=1):
    fence = migrations.Migration(migrations.FENCE, "", 0, 0).encode()
    logged = [
        Entry(index, term, EntryType.COMMAND, data, migrations.LIBRARY_ENTRY)
        for index, data in enumerate([fence, batch.encode()], 1)
    ]
    return machine.apply_batch(logged, "mark")[1]


def calls_of(*scripts):
    return [Call(lambda db, each=each: run(db, *each.split(";")), b"", False) for each in scripts]
