"""Runs recorded statements, and compares their effects with those on the leader."""

import sqlite3
import zlib
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from pyraft_lite.sqlite.db import tables
from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.machine.recording.entry import COMMIT, ROLLBACK, VIOLATION, Batch, Effect, Record, Step
from pyraft_lite.sqlite.machine.recording.parameters import bindable

Row = tuple[Any, ...]


def apply_batch(handle: Handle, batch: Batch, begin: Callable[[], None]) -> str:
    """Applies a batch in the open transaction. Returns the first difference from the leader's trial, or "".

    A record that violates a constraint only on this node is dropped as a whole. That is rare, and may end the
    transaction, so the batch then starts over with ``begin``.
    """
    records, applied, first_difference = list(batch.records), 0, ""
    while applied < len(records):
        try:
            difference = replay(handle, records[applied])
            applied += 1
        except sqlite3.IntegrityError as error:
            difference = f"a transaction was rolled back with {error.sqlite_errorname}"
            del records[applied]
            applied = 0
            handle.roll_back()
            begin()
        first_difference = first_difference or difference
    tables.record_results(handle, {each.request_id: each.result for each in records if each.request_id}, batch.time)
    return first_difference


def replay(handle: Handle, record: Record) -> str:
    """Runs the steps of one function. Returns the first difference from their recorded effects, or ""."""
    tables.reset_counters(handle)
    if record.has_savepoints:
        handle.sql("SAVEPOINT _raft_command")
    difference = handle.call(run_steps, record.steps)
    if record.has_savepoints:
        handle.sql("RELEASE _raft_command")
    return difference


def run_steps(db: sqlite3.Connection, steps: Sequence[Step]) -> str:
    """Like :func:`replay`, within a call of the handle. Changes the connection's ``text_factory``."""
    difference = ""
    db.text_factory = bytearray
    cursor = sqlite3.Cursor(db)
    try:
        for number, step in enumerate(steps, 1):
            effect = _replay_step(cursor, step)
            if effect != step.effect and not difference:  # The SQL may have literal values, so the text omits it.
                difference = f"write {number} has the row count, rowid and checksum {effect}, not {step.effect}"
    finally:
        cursor.close()
    return difference


def _replay_step(cursor: sqlite3.Cursor, step: Step) -> Effect:
    try:
        if step.sql == COMMIT:
            cursor.connection.commit()
        elif step.sql == ROLLBACK:
            cursor.connection.rollback()
        elif step.is_many:
            cursor.executemany(step.sql, map(bindable, step.parameters))
            return max(cursor.rowcount, 0), 0, 0
        else:
            return run_statement(cursor, step)[1]
    except sqlite3.IntegrityError:
        if step.effect != VIOLATION or not cursor.connection.in_transaction:
            raise
    return step.effect


def run_statement(cursor: sqlite3.Cursor, step: Step) -> tuple[list[Row], Effect]:
    """Runs a statement to its end. The cursor must give rows as tuples, and text as ``bytearray``."""
    sqlite3.Cursor.execute(cursor, step.sql, bindable(step.parameters))
    rows = sqlite3.Cursor.fetchall(cursor)
    checksum = sum(map(_checksum, rows))  # The order of returned rows is arbitrary.
    if cursor.rowcount <= 0:
        return rows, (0, 0, checksum)
    return rows, (cursor.rowcount, cursor.lastrowid or 0, checksum)


def _checksum(row: Row) -> int:
    """Whole floats count as integers, since RETURNING gives either, depending on the version of SQLite."""
    values = [int(each) if type(each) is float and each.is_integer() and abs(each) < 2**63 else each for each in row]
    return zlib.crc32(msgspec.msgpack.encode(values))
