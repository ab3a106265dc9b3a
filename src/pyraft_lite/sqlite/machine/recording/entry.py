"""The log entry of a batch of transactions. ``docs/contributing/formats.md`` specifies it."""

from typing import Any

import msgspec

from pyraft_lite.core.entry import Entry

PREFIX = b"T1"
"""Starts the data. The extensions are those of a migration, which no release passes to ``execute``."""

COMMIT, ROLLBACK = "commit()", "rollback()"
"""In place of SQL, these stand for the methods of the connection."""

Effect = tuple[int, int, int]
"""The number of changed rows, the last inserted rowid, and a checksum of the returned rows."""

VIOLATION: Effect = -1, 0, 0
"""The effect of a statement that has violated a constraint. It may still have changed rows, as with OR FAIL."""


class Step(msgspec.Struct, array_like=True):
    """A statement. ``parameters`` is a list or a dict of values or, for ``executemany``, a list of those."""

    sql: str
    parameters: Any = ()
    is_many: bool = False
    effect: Effect = (0, 0, 0)


class Record(msgspec.Struct, array_like=True):
    """The writes of one function.

    Attributes:
        has_savepoints: Whether the steps commit, roll back or use savepoints, and so need a savepoint around them.
        result: The encoded result, if there is a request id.
    """

    steps: list[Step]
    has_savepoints: bool = False
    request_id: bytes = b""
    result: bytes | None = None


class Batch(msgspec.Struct, array_like=True):
    """The data of an entry, as MessagePack.

    Attributes:
        term: The term of the trial. In any other term, the entry is void.
        time: The log's time at the trial, in nanoseconds.
        is_schema: Whether foreign keys are off, as in a migration.
    """

    term: int
    time: int
    is_schema: bool
    records: list[Record]

    def encode(self) -> bytes:
        return PREFIX + msgspec.msgpack.encode(self)


_DECODER = msgspec.msgpack.Decoder(Batch)


def decode_batch(entry: Entry) -> Batch | None:
    """Returns the batch in an entry; None if it is void or malformed."""
    try:
        batch = _DECODER.decode(entry.data[len(PREFIX) :])
    except ValueError:
        return None
    return batch if batch.term == entry.term else None
