"""Chooses between files and memory for the temporary data of a connection that writes.

A savepoint journals the old content of each page that changes. In memory, that journal grows as large as the changed
tables, and SQLite traverses it after each statement, which takes quadratic time. Memory is thus only the fallback.
"""

import logging
import os
import shutil
import sqlite3
from pathlib import Path

from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.db.database import TEMPORARY_DIRECTORIES
from pyraft_lite.sqlite.db.errors import code_of

SPARE_BYTES = 16 * 1024 * 1024
"""With less room for temporary files, a trial starts in memory, since it cannot run its function again."""

logger = logging.getLogger("node")


class TemporaryStore:
    """The ``temp_store`` of one connection. Change it only outside a transaction."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self.is_in_memory = False

    def choose(self, *, is_in_memory: bool) -> None:
        self._handle.sql(f"PRAGMA temp_store = {'MEMORY' if is_in_memory else 'FILE'}")
        self.is_in_memory = is_in_memory

    def may_have_caused(self, error: BaseException) -> bool:
        """Returns whether a temporary file may have failed. SQLite's errors do not name the file."""
        if self.is_in_memory or getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_FSYNC:
            return False
        return code_of(error) in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR)


def has_room_for(database: Path, size: int = 0) -> bool:
    """Returns whether the temporary directory has room for an ordinary write to a database, and ``size`` bytes."""
    for each in (*TEMPORARY_DIRECTORIES, database.parent):
        if each and os.path.isdir(each) and os.access(each, os.W_OK | os.X_OK):
            return shutil.disk_usage(each).free > max(SPARE_BYTES, size)
    return False


def log_fallback(error: BaseException) -> None:
    """Warns that a write runs again in memory."""
    step = "if this recurs, set SQLITE_TMPDIR to a directory with room for the database"
    logger.warning("a temporary file may have failed (%s), so the retry uses memory: %s", error, step)
