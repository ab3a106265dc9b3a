"""Lists the statements in a log entry."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.sqlite.db.statements import split, tokens
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.recording.entry import (
    COMMIT,
    PREFIX,
    ROLLBACK,
    VIOLATION,
    Batch,
    Record,
    Step,
    decode_batch,
)


class Write(NamedTuple):
    """A statement.

    Attributes:
        number: That of its transaction within the entry, from 1. A command or a migration counts as one transaction.
        rows: Those that it has changed directly, if the log tells.
        rowid: The value of ``last_insert_rowid()`` after an INSERT.
    """

    number: int
    sql: str
    parameters: Any = ()
    rows: int | None = None
    rowid: int | None = None


def batch_in(entry: Entry) -> Batch | None:
    """Returns the transactions in an entry; None if it is of a different kind, or void."""
    is_batch = entry.extensions == migrations.LIBRARY_ENTRY and entry.data.startswith(PREFIX)
    return decode_batch(entry) if is_batch else None


def writes_in(entry: Entry) -> Iterator[Write]:
    """Omits the statements that their own transaction has rolled back."""
    if entry.type is not EntryType.COMMAND:
        return
    if entry.extensions != migrations.LIBRARY_ENTRY:
        yield Write(1, "(command)", [entry.data])
    elif batch := batch_in(entry):
        for number, record in enumerate(batch.records, 1):
            for step in _lasting_steps(record):
                yield _describe(number, step)
    elif migration := migrations.decode(entry):
        for statement in split(migration.sql):
            yield Write(1, f"/* migration {migration.number} */ {statement.strip()}")


def _describe(number: int, step: Step) -> Write:
    if step.effect == VIOLATION:  # With OR FAIL, it may have changed rows.
        return Write(number, f"/* failed */ {step.sql}", step.parameters)
    rows, rowid, _ = step.effect
    start = step.sql.lstrip()[:7].lower()
    if not rows and not start.startswith(("insert", "replace", "update", "delete")):  # Python counts no others.
        return Write(number, step.sql, step.parameters)
    has_inserted = rowid and start.startswith(("insert", "replace"))
    return Write(number, step.sql, step.parameters, rows, rowid if has_inserted else None)


def _lasting_steps(record: Record) -> Sequence[Step]:
    if not record.has_savepoints:
        return record.steps
    kept: list[Step] = []
    committed = 0
    savepoints: list[tuple[str, int]] = []  # With the length of ``kept`` at each.
    for step in record.steps:
        words = [each.strip("'").lower() for each in tokens(step.sql) if each != ";"]
        verb, name = words[0], words[-1]
        if step.sql == COMMIT:
            committed = len(kept)
        elif step.sql == ROLLBACK:
            del kept[committed:]
        elif verb == "savepoint":
            savepoints.append((name, len(kept)))
        elif verb in ("release", "rollback"):
            while savepoints[-1][0] != name:
                savepoints.pop()
            if verb == "release":
                savepoints.pop()
            else:
                del kept[savepoints[-1][1] :]
        else:
            kept.append(step)
    return kept
