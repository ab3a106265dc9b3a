"""Tells a corrupt database from an intact one."""

import sqlite3
from contextlib import closing

from pyraft_lite.sqlite.connection import Session
from pyraft_lite.sqlite.errors import is_corruption

MAX_PROBLEMS = 2**31 - 1
"""No limit, since problems that do not count could use it up."""

_NO_CORRUPTION = " value in ", "inverted index", "fts5: "
"""Parts of problems that an intact file can have, and that would then prevent the snapshots of all nodes.

SQLite 3.40 reports NULL values in intact tables without rowids. Commands can leave a full-text index out of step.
"""


def check_integrity(session: Session) -> str:
    """Returns the first problem in the structure of a database or in its indexes, or ""."""
    session.sql("PRAGMA ignore_check_constraints = ON")  # They may use the time, or a function that has changed.
    try:
        with closing(sqlite3.Cursor(session.db)) as cursor:
            for (line,) in cursor.execute(f"PRAGMA integrity_check({MAX_PROBLEMS})"):
                if line != "ok" and not any(each in line for each in _NO_CORRUPTION):
                    return str(line.removeprefix("*** in database main ***\n").partition("\n")[0])
    except sqlite3.DatabaseError as error:
        if not is_corruption(error):
            raise
        return str(error)
    return ""
