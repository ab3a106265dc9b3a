"""The log identifies a command that hangs or stops a node."""

import asyncio

import pytest

from pyraft_lite import RaftError
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.runtime.machine import stuck
from pyraft_lite.runtime.machine.suspects import describe_entries
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.machine import migrations, writer
from pyraft_lite.sqlite.machine.recording.entry import Batch, Record
from tests.node.test_service_status import Disk, Plain, leading, options_for
from tests.support.timing import until


class Commands(SqliteFSM):
    def __init__(self, inner):
        super().__init__()
        self.inner = inner

    def execute(self, db, entry):
        self.inner.apply(entry)


@pytest.mark.parametrize("kind", [Plain, Disk, Commands])
async def test_a_command_that_hangs_and_runs_out_of_memory_is_identified(tmp_path, caplog, monkeypatch, kind):
    monkeypatch.setattr(stuck, "SLOW", 0.02)
    monkeypatch.setattr(stuck, "STUCK", 0.3)
    inner = Disk() if kind is Disk else Plain()

    def exhaust_memory():
        Plain.wait_for_the_test(inner)
        raise MemoryError

    async def run():
        async with leading(options_for(tmp_path), Commands(inner) if kind is Commands else inner) as (node, _):
            commands = {b"quick": b"innocent", b"hang": b"guilty\n", b"later": b""}
            applying = asyncio.gather(*(node.raft.apply(x, extensions=y) for x, y in commands.items()))
            await until(lambda: "in exhaust_memory" in caplog.text)
            inner.may_continue.set()
            await applying

    inner.wait_for_the_test = exhaust_memory
    with pytest.raises(RaftError):
        await run()
    for runbook in "Stuck node", "Fatal command":
        message = next(each for each in caplog.messages if runbook in each)
        message = message.replace("\\\\", "\\")  # The line "node stops" quotes its error.
        assert r"has 4 bytes and request id 'guilty\n'" in message
        assert ("innocent" in message) == (kind is Disk)


def test_a_description_is_bounded_and_starts_with_the_largest_entry():
    text = describe_entries([Entry(size, 1, EntryType.COMMAND, bytes(size), b"x" * 999) for size in range(1, 101)])
    assert text.startswith(f"entry 100 has 100 bytes and request id '{'x' * 128}'..., entry 99 ")
    assert text.endswith("(and 95 more)")
    assert text.count("entry") == 5


def test_recorded_transactions_show_their_request_ids_and_a_migration_has_none():
    def describe(data):
        return describe_entries([Entry(7, 1, EntryType.COMMAND, data, migrations.LIBRARY_ENTRY)], writer._request_ids)

    records = [Record([], request_id=each) for each in (b"one", b"", b"two")]
    assert describe(Batch(1, 0, False, records).encode()).endswith("bytes and request id 'one', 'two'")
    assert describe(b"{}") == "entry 7 has 2 bytes and no request id"
