"""Applies commands, so that each has the effect of a transaction of its own (G25).

Commands normally share one transaction, with a savepoint for each. Two things need more than a savepoint:

* ``OR ROLLBACK`` and ``RAISE(ROLLBACK)`` end the whole transaction.
* A deferred foreign key is checked only by COMMIT.

Such a command runs alone. The commands before it commit first, with their own mark, and run again if it undid them.

A command that changes the schema or its statistics is the last of its transaction. Otherwise, each rollback to a
savepoint would abort the open cursors of the later commands.
"""

import logging
import sqlite3
import threading
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import NamedTuple

from pyraft_lite.core.entry import Entry
from pyraft_lite.core.errors import IncompatibleError
from pyraft_lite.sqlite.db import tables
from pyraft_lite.sqlite.db.connection import ROLLED_BACK, Handle
from pyraft_lite.sqlite.db.errors import Failure, code_of, is_corruption, is_local
from pyraft_lite.sqlite.db.integrity import check_integrity
from pyraft_lite.sqlite.db.statements import tokens
from pyraft_lite.sqlite.db.tables import Outcome
from pyraft_lite.sqlite.db.temporary import TemporaryStore
from pyraft_lite.sqlite.machine import migrations

STALE_INDEX = "a ranked search has found a full-text index out of step with its table: run that index's 'rebuild'"

logger = logging.getLogger("node")


class Definition(NamedTuple):
    """What the application defines. See :class:`~pyraft_lite.sqlite.SqliteFSM`."""

    migrations: Sequence[str]
    configure: Callable[[sqlite3.Connection], object]
    execute: Callable[[sqlite3.Connection, Entry], object] | None
    expected_errors: tuple[type[BaseException], ...]
    max_transaction_time: float


class _Attempt(NamedTuple):
    """The outcome of a command that is not committed yet, and the exception behind a new failure."""

    outcome: Outcome
    error: BaseException | None = None


class CommandWriter:
    """The base of ``Writer``, which adds the other kinds of entries.

    Args:
        stopping: Ends the wait for a lock.
    """

    def __init__(self, handle: Handle, program: Definition, stopping: threading.Event) -> None:
        assert handle.functions is not None
        self._handle = handle
        self._functions = handle.functions
        self._program = program
        self._stopping = stopping
        self._running: Sequence[Entry] = ()
        self._has_deferred_keys = migrations.has_deferred_keys(handle)
        self._temporary = TemporaryStore(handle)
        self._checked_searches: set[int] = set()
        self._commits = 0
        self.after_commit: Callable[[], object] = bool

    def _apply_commands(self, entries: Sequence[Entry], mark_of: Callable[[Entry], str]) -> list[Outcome]:
        """Commits the first commands, at least one, and returns their outcomes."""
        group = entries[:1]
        if self._may_share_transaction:
            group = list(takewhile(lambda each: each.extensions != migrations.LIBRARY_ENTRY, entries))
        while len(group) > 1:
            attempts, is_committed = self._try_together(group, mark_of)
            if is_committed:
                return self._report(group[: len(attempts)], attempts)
            group = group[: len(attempts)] if attempts and self._may_share_transaction else group[:1]
        # Each path calls _run at the same depth, or batch boundaries could decide a RecursionError.
        try:
            attempt = self._apply_alone(group[0], mark_of(group[0]))
        except sqlite3.Error as error:
            if not self._may_be_out_of_rowids(error):
                raise
            # An exhausted AUTOINCREMENT has the code of a full disk, but occurs on every node. To tell them apart,
            # keep all pages in memory: then only the COMMIT can find the disk full.
            self._handle.roll_back()
            self._handle.sql("PRAGMA cache_spill = OFF")
            attempt = self._apply_alone(group[0], mark_of(group[0]), is_in_memory=True)
            self._handle.sql("PRAGMA cache_spill = ON")
        return self._report(group, [attempt])

    @property
    def _may_share_transaction(self) -> bool:
        return not (self._has_deferred_keys or self._handle.has_changed_tables)

    def _may_be_out_of_rowids(self, error: sqlite3.Error) -> bool:
        return code_of(error) == sqlite3.SQLITE_FULL and not self._temporary.may_have_caused(error)

    def _try_together(self, entries: Sequence[Entry], mark_of: Callable[[Entry], str]) -> tuple[list[_Attempt], bool]:
        """Returns the attempts of the first commands, and whether they are committed.

        If a command needs its own transaction, commits none, and returns the attempts before it.
        """
        attempts: list[_Attempt] = []
        mark = mark_of(entries[-1])
        self._begin()
        for entry in entries:
            try:
                attempt = self._run(entry, mark)
            except sqlite3.Error as error:
                if not self._may_be_out_of_rowids(error):
                    raise
                break
            if not (self._handle.db.in_transaction and self._may_share_transaction):
                break
            attempts.append(attempt)
            if len(attempts) == len(entries) or self._handle.has_changed_schema:
                self._running = entries[: len(attempts)]
                self._commit(mark_of(entry))
                return attempts, True
        self._handle.roll_back()
        return attempts, False

    def _apply_alone(self, entry: Entry, mark: str, *, is_in_memory: bool = False) -> _Attempt:
        """Commits one command, or its failure."""
        self._begin()
        attempt = self._run(entry, mark, is_alone=True, is_in_memory=is_in_memory)
        if self._handle.db.in_transaction:
            try:
                self._commit(mark)
            except sqlite3.IntegrityError as error:  # A deferred foreign key.
                self._handle.roll_back()
                attempt = _Attempt(Failure.of(error), error)
            else:
                return attempt
        self._begin()
        if entry.extensions:
            tables.record_request(self._handle, entry.extensions, entry.appended_at, attempt.outcome)
        self._commit(mark)
        return attempt

    def _run(self, entry: Entry, mark: str, *, is_alone: bool = False, is_in_memory: bool = False) -> _Attempt:
        """Runs a command in the open transaction, which it may end. Raises only local failures."""
        handle = self._handle
        self._running = (entry,)
        if entry.extensions:
            for outcome in tables.find_request(handle, entry.extensions, entry.appended_at):
                return _Attempt(outcome)
        self._functions.time = entry.appended_at
        tables.write_mark(handle, mark)  # Hides the last rowid and row count, which a restart would reset.
        handle.sql("SAVEPOINT _raft_command")
        result, error = self._execute(entry)
        first_error = handle.local_error or error
        if first_error is not None and is_corruption(first_error):
            handle.roll_back()  # SQLite may reject all further writes of this transaction.
            cause = self._explain_corruption(first_error)
            return _Attempt(Failure.of(cause), cause)
        for each in (handle.local_error, error):
            if each is not None and is_local(each) and not (is_in_memory and code_of(each) == sqlite3.SQLITE_FULL):
                raise each
        if error is not None and is_alone:
            handle.roll_back()  # ROLLBACK TO would load every changed page into memory.
        if not handle.db.in_transaction:
            error = error or sqlite3.OperationalError(ROLLED_BACK)
            return _Attempt(Failure.of(error), error)
        if error is not None:
            handle.sql("ROLLBACK TO _raft_command")
        handle.sql("RELEASE _raft_command")
        attempt = _Attempt(result) if error is None else _Attempt(Failure.of(error), error)
        if entry.extensions:
            tables.record_request(handle, entry.extensions, entry.appended_at, attempt.outcome)
        return attempt

    def _explain_corruption(self, error: BaseException) -> BaseException:
        """Returns the command's own error if SQLite has called an intact file corrupt. Otherwise raises ``error``."""
        handle = self._handle
        if handle.collation_error is not None:
            if is_local(handle.collation_error):
                raise handle.collation_error
            return handle.collation_error
        if not handle.has_ranked:
            raise error
        # The check blocks all writes, so it runs once for each statement, whatever its literal values.
        words = tokens(getattr(error, "_statement", ""))
        search = hash(frozenset(each for each in words if each.isidentifier()))
        if search not in self._checked_searches:
            if check_integrity(handle):
                raise error
            self._checked_searches.add(search)
        return sqlite3.DatabaseError(STALE_INDEX)

    def _execute(self, entry: Entry) -> tuple[bytes | None, BaseException | None]:
        """Returns the result of the application's method, or its exception."""
        if self._program.execute is None:  # A mere failure would lose a write that the previous program acknowledged.
            problem = f"entry {entry.index} is a command, but this program has no execute method"
            raise IncompatibleError(f"{problem}: keep that method until each node's snapshot includes the last command")
        try:
            result = self._handle.call(self._program.execute, entry)
        except BaseException as error:  # Even SystemExit: it would stop every node, and again after each restart.
            return None, error
        if result is None:
            return None, None
        if isinstance(result, bytes | bytearray | memoryview):
            return bytes(result), None
        return None, TypeError(f"execute returned {type(result).__name__}: return bytes or None")

    def _report(self, entries: Sequence[Entry], attempts: Sequence[_Attempt]) -> list[Outcome]:
        """Logs the unexpected exceptions of committed commands, and returns their outcomes."""
        for entry, (_, error) in zip(entries, attempts, strict=True):
            if error is not None and not isinstance(error, self._program.expected_errors):
                logger.error("the command at entry %d failed, and was rolled back", entry.index, exc_info=error)
        return [each.outcome for each in attempts]

    def _begin(self) -> None:
        if self._handle.has_changed_schema:
            self._handle.reload_schema()
        self._handle.begin_writing(self._stopping)

    def _commit(self, mark: str) -> None:
        tables.write_mark(self._handle, mark)
        self._handle.sql("COMMIT")
        self._commits += 1
        self.after_commit()
