"""A DiskFSM on SQLite: transactions, the mark, snapshots and restores. It works with any tables."""

import shutil
import sqlite3
import threading
from abc import abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO

from pyraft_lite import DiskFSM, Entry, Sink

CHUNK_BYTES = 1024 * 1024

ENDS_TRANSACTION = "a command must not end the transaction, as 'with db' and executescript do: use atomic() and execute"

SETUP = """
    -- Readers and the writer do not block each other.
    PRAGMA journal_mode = WAL;
    -- After a power failure, Raft replays the commits that SQLite lost. With OFF, the file could become corrupt.
    PRAGMA synchronous = NORMAL;
    -- A checkpoint waits for the disk, so run one only every 32 MB.
    PRAGMA wal_autocheckpoint = 8000;
    -- The WAL grows while a snapshot is copied. Shrink it afterwards.
    PRAGMA journal_size_limit = 67108864;
    CREATE TABLE IF NOT EXISTS raft AS SELECT '' AS mark;
"""


class Database(DiskFSM):
    """A subclass defines ``schema`` and ``apply_entry``. Only the state machine's thread may use ``db``."""

    schema: str
    _is_in_command = False

    @abstractmethod
    def apply_entry(self, entry: Entry) -> object:
        """Applies one command to ``db``, and returns its result. It cannot commit or roll back."""

    @contextmanager
    def atomic(self) -> Iterator[None]:
        """Within a command, undoes the statements of the block if it raises. Catch the exception outside the block."""
        self.db.execute("SAVEPOINT block")
        try:
            yield
        except Exception:
            if self.db.in_transaction:  # A full disk rolls back the whole batch.
                self.db.execute("ROLLBACK TO block")
                self.db.execute("RELEASE block")
            raise
        self.db.execute("RELEASE block")

    def query(self, sql: str, *parameters: object) -> list[Any]:
        """Returns committed rows, on any thread. It may wait for the disk, so keep it off the event loop."""
        with self._reader_lock:
            return self._reader.execute(sql, parameters).fetchall()

    def open(self, directory: Path) -> str:
        for leftover in directory.glob("copy-*"):  # From a crash during a snapshot or a restore.
            shutil.rmtree(leftover)
        self._file = directory / "state.db"
        self.db = sqlite3.connect(self._file)
        self.db.executescript(SETUP + self.schema)
        self.db.set_authorizer(self._authorize)
        self._reader = connect_reader(self._file)
        self._reader_lock = threading.Lock()
        return self.db.execute("SELECT mark FROM raft").fetchone()[0]

    def apply_batch(self, entries: Sequence[Entry], mark: str) -> list[object]:
        with self.db:  # The commands and their mark commit together.
            self.db.execute("UPDATE raft SET mark = ?", (mark,))
            return [self._apply_in_batch(entry) for entry in entries]

    def _apply_in_batch(self, entry: Entry) -> object:
        self._is_in_command = True
        try:
            result = self.apply_entry(entry)
        except Exception as error:
            error.add_note(f"in the command at entry {entry.index}")  # The node knows only the batch.
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_AUTH:
                raise RuntimeError(ENDS_TRANSACTION) from error
            raise
        finally:
            self._is_in_command = False
        if not self.db.in_transaction:  # For example, after ON CONFLICT ROLLBACK.
            raise RuntimeError(ENDS_TRANSACTION)
        return result

    def _authorize(self, action: int, *_details: object) -> int:
        """Keeps a command from committing the mark before the rest of its batch."""
        if action == sqlite3.SQLITE_TRANSACTION and self._is_in_command:
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    def snapshot(self) -> "Snapshot":
        return Snapshot(self._file)

    def restore(self, source: BinaryIO, mark: str) -> None:
        with TemporaryDirectory(prefix="copy-", dir=self._file.parent) as scratch:
            file = Path(scratch, "state.db")
            with file.open("wb") as content:
                shutil.copyfileobj(source, content, CHUNK_BYTES)
            with closing(connect_copy(file)) as copy:
                copy.executescript(self.schema)  # The snapshot may be older than some tables.
                with copy:  # The sender's mark must never reach the live database.
                    copy.execute("UPDATE raft SET mark = ?", (mark,))
                copy.backup(self.db)  # One transaction, so neither a reader nor a restart sees a partial state.
        self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    def close(self) -> None:
        with self._reader_lock:
            self._reader.close()
        self.db.close()


class Snapshot:
    """A read transaction, which sees neither later commands nor a later restore."""

    def __init__(self, file: Path) -> None:
        self._directory = file.parent
        self._db = connect_reader(file)
        self._db.execute("BEGIN")
        self._db.execute("SELECT mark FROM raft").fetchall()  # The transaction starts only with its first read.

    def persist(self, sink: Sink) -> None:
        with TemporaryDirectory(prefix="copy-", dir=self._directory) as scratch:
            file = Path(scratch, "state.db")
            with closing(connect_copy(file)) as copy:
                self._db.backup(copy)
            self._db.close()  # The WAL grows for as long as the transaction is open.
            with file.open("rb") as content:
                shutil.copyfileobj(content, sink, CHUNK_BYTES)

    def content(self) -> Iterator[tuple[str, bytes]]:
        """Yields the rows that all replicas must have. The mark is omitted, since it names the node's disk."""
        tables = self._db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name != 'raft'").fetchall()
        for (table,) in tables:
            for row in self._db.execute(f'SELECT * FROM "{table}" NOT INDEXED'):
                yield table, ascii(row).encode()

    def release(self) -> None:
        self._db.close()


def connect_reader(file: Path) -> sqlite3.Connection:
    """Opens a read-only connection, since a write outside the log would make the replicas diverge."""
    db = sqlite3.connect(file, check_same_thread=False)
    db.execute("PRAGMA query_only = ON")
    return db


def connect_copy(file: Path) -> sqlite3.Connection:
    """Opens a temporary database, which need not survive a crash."""
    db = sqlite3.connect(file)
    db.execute("PRAGMA synchronous = OFF")
    return db
