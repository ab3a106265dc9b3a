"""Tells a corrupt database from an intact one."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.db.errors import is_corruption

MAX_PROBLEMS = 2**31 - 1
"""No limit, since problems that do not count could use it up."""

CHECK_CACHE_KIB = 32 * 1024
"""The check looks up each row in each index. With SQLite's 2 MB, it would read most pages many times."""

_NO_CORRUPTION = " value in ", "inverted index", "fts5: "
"""Parts of problems that an intact file can have, and that would then prevent the snapshots of all nodes.

SQLite 3.40 reports NULL values in intact tables without rowids. Commands can leave a full-text index out of step.
"""


def check_integrity(handle: Handle) -> str:
    """Returns the first problem in the structure of a database or in its indexes, or ""."""
    try:
        with (
            # CHECK constraints may use the time, or a function that has changed.
            using_pragmas(handle, ignore_check_constraints="ON", cache_size=-CHECK_CACHE_KIB),
            closing(sqlite3.Cursor(handle.db)) as cursor,
        ):
            for (line,) in cursor.execute(f"PRAGMA integrity_check({MAX_PROBLEMS})"):
                if line != "ok" and not any(each in line for each in _NO_CORRUPTION):
                    return str(line.removeprefix("*** in database main ***\n").partition("\n")[0])
    except sqlite3.DatabaseError as error:
        if not is_corruption(error):
            raise
        return str(error)
    return ""


@contextmanager
def using_pragmas(handle: Handle, **values: str | int) -> Iterator[None]:
    """Sets pragmas, and restores their previous values afterwards."""
    previous = {name: handle.sql(f"PRAGMA {name}")[0][0] for name in values}
    try:
        for name, value in values.items():
            handle.sql(f"PRAGMA {name} = {value}")
        yield
    finally:
        for name, value in previous.items():
            handle.sql(f"PRAGMA {name} = {value}")
