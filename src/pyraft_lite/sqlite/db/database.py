"""The live database file and its connections. A restore replaces the file while reads of the old one continue."""

import os
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from pyraft_lite.core.errors import ShutdownError
from pyraft_lite.sqlite.db.checkpoints import Checkpoints
from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.db.errors import code_of
from pyraft_lite.sqlite.db.pages import PageReader
from pyraft_lite.sqlite.db.statements import quote
from pyraft_lite.storage.files import rename, sync_directory

FILE_NAME = "state.db"

_WRITER_PRAGMAS = (
    "main.journal_mode = WAL",  # Readers and the writer do not block each other.
    "synchronous = NORMAL",  # Raft replays the commits that a power failure loses. With OFF, it could corrupt the file.
    "foreign_keys = ON",
    "max_page_count = 4294967294",  # The size of the file differs between nodes, so it must not fail a command.
    "secure_delete = FAST",  # Snapshots copy whole pages. This clears most deleted values; only VACUUM clears all.
    "temp_store = FILE",  # In memory, the journal of a savepoint makes bulk writes quadratic. See temporary.py.
)


TEMPORARY_DIRECTORIES = os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"), "/var/tmp", "/usr/tmp", "/tmp", "."
"""Where SQLite puts the temporary files of migrations and of large reads."""


def provide_temporary_directory(directory: Path) -> None:
    """Lets SQLite use this directory if none of its own is writable, as on a container's read-only file system."""
    if any(each and os.path.isdir(each) and os.access(each, os.W_OK | os.X_OK) for each in TEMPORARY_DIRECTORIES):
        return
    with closing(sqlite3.connect(":memory:")) as db:  # The setting applies to the whole process.
        db.execute(f"PRAGMA temp_store_directory = {quote(str(directory.absolute()))}")


def prepare_for_writing(handle: Handle) -> None:
    """Sets the pragmas that the library reserves for itself."""
    for pragma in _WRITER_PRAGMAS:
        handle.sql(f"PRAGMA {pragma}")
    for _, name, _ in handle.sql("PRAGMA database_list")[1:]:  # A reader of an attached file would block each COMMIT.
        try:
            handle.sql(f"PRAGMA {quote(name)}.journal_mode = WAL")
        except sqlite3.OperationalError as error:
            if code_of(error) != sqlite3.SQLITE_READONLY:
                raise


class Sizes(NamedTuple):
    """In bytes. The file is larger than its content until a checkpoint follows a deletion."""

    content: int
    file: int
    wal: int

    @property
    def pending(self) -> int:
        """How much the next checkpoint adds to the file."""
        return max(self.content - self.file, 0)


class OpenFile:
    """One database file with its connections.

    Attributes:
        idle: Readers that are ready for the next read.
        borrowed: The number of readers in use.
        is_corrupt: Whether the file has failed its last integrity check.
    """

    def __init__(self, file: Path, configure: Callable[[sqlite3.Connection], object]) -> None:
        self.writer = Handle(file, configure, is_writer=True)
        try:
            prepare_for_writing(self.writer)
            self.writer.sql("SELECT count(*) FROM sqlite_schema")  # Creates the WAL.
            self.pages = PageReader(file)
            self.checkpoints = Checkpoints(self.writer, self.pages)
        except BaseException:
            self.writer.close()
            raise
        self.idle: list[Handle] = []
        self.borrowed = 0
        self.is_corrupt = False


class Database:
    """The file ``state.db`` in a directory. Any thread may borrow readers; one thread does everything else."""

    def __init__(self, directory: Path, configure: Callable[[sqlite3.Connection], object]) -> None:
        self.file = directory / FILE_NAME
        self.configure = configure
        self._companions = [Path(f"{self.file}{suffix}") for suffix in ("-wal", "-shm")]
        # SQLite finds and deletes the WAL by its name, so no connection may open or close while the file is replaced.
        self._lock = threading.Lock()
        self._current: OpenFile | None = None

    @property
    def is_corrupt(self) -> bool:
        current = self._current
        return current is not None and current.is_corrupt

    def check_access(self) -> None:
        """Raises OSError if a file cannot be written. SQLite would open it read-only, and fail at the next entry."""
        with suppress(FileNotFoundError):
            _open_for_writing(self.file)  # If it is missing, its replacement deletes the companions.
            for file in filter(os.path.exists, self._companions):
                found = file.stat()
                if found.st_size or found.st_uid != os.geteuid():  # Otherwise SQLite corrects its mode.
                    _open_for_writing(file)

    def open(self, replacement: Path | None = None) -> Handle:
        """Opens the file, and returns its writer. First moves a complete ``replacement`` into its place."""
        with self._lock:
            self._close()
            if replacement is not None:
                self._replace(replacement)
            self._current = OpenFile(self.file, self.configure)
            return self._current.writer

    def close(self) -> None:
        """Closes the file. Borrowed readers continue until they are given back."""
        with self._lock:
            self._close()

    def sizes(self) -> Sizes:
        writer = self._open_file().writer
        [(content,)] = writer.sql("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
        return Sizes(content, self.file.stat().st_size, os.path.getsize(f"{self.file}-wal"))

    def checkpoint(self) -> None:
        """Moves the WAL into the file, and shrinks both, as far as that is possible without waiting for a reader."""
        self.checkpoints.truncate()

    @property
    def checkpoints(self) -> Checkpoints:
        return self._open_file().checkpoints

    def _open_file(self) -> OpenFile:
        if self._current is None:
            raise sqlite3.ProgrammingError("the database is closed")
        return self._current

    def borrow(self, *, is_fresh: bool = False) -> tuple[OpenFile, Handle]:
        """Returns a reader, and its file. A fresh one has no cached pages."""
        with self._lock:
            current = self._current
            if current is None:
                raise ShutdownError
            reader = current.idle.pop() if current.idle and not is_fresh else self._new_reader()
            current.borrowed += 1
            return current, reader

    def give_back(self, file: OpenFile, reader: Handle, *, may_reuse: bool = True) -> None:
        with self._lock:
            file.borrowed -= 1
            if file is self._current and may_reuse:
                file.idle.append(reader)
                return
            reader.close()
            if file is not self._current and not file.borrowed:
                file.pages.close()

    def _new_reader(self) -> Handle:
        reader = Handle(self.file, self.configure, is_writer=False)
        try:
            reader.sql("SELECT count(*) FROM sqlite_schema")  # Opens the WAL.
        except BaseException:
            reader.close()
            raise
        return reader

    def _close(self) -> None:
        file, self._current = self._current, None
        if file is None:
            return
        for handle in (*file.idle, file.writer):
            handle.close()
        if not file.borrowed:
            file.pages.close()

    def _replace(self, replacement: Path) -> None:
        """Never leaves a file with the WAL of another, or without its own. The node rebuilds a missing file."""
        if any(map(os.path.exists, self._companions)):
            for files in ([self.file], self._companions):
                for each in files:
                    each.unlink(missing_ok=True)
                sync_directory(self.file.parent)
        rename(replacement, self.file)


def _open_for_writing(file: Path) -> None:
    """Opens only a doubtful file, since closing a descriptor releases all of SQLite's locks on that file."""
    if not (os.path.isfile(file) and os.access(file, os.R_OK | os.W_OK)):
        os.close(os.open(file, os.O_RDWR))
