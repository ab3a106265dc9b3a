"""Replaces the SQL functions whose results would differ between nodes.

A replacement also applies to defaults and triggers, where an authorizer would miss the function.
"""

import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

from pyraft_lite.core.entry import NANOSECONDS

_PASS_IT = "compute the value in the gRPC method, and pass it in the command"

_FORBIDDEN = {
    "fts5_source_id": _PASS_IT,
    "load_extension": "load the extension in configure",
    "random": _PASS_IT,
    "randomblob": _PASS_IT,
    "sqlite_compileoption_get": _PASS_IT,
    "sqlite_compileoption_used": _PASS_IT,
    "sqlite_offset": _PASS_IT,
    "sqlite_source_id": _PASS_IT,
    "sqlite_version": "require a version with min_sqlite",
    "total_changes": "use changes() or cursor.rowcount",
}

_CURRENT = {"current_timestamp": "%Y-%m-%d %H:%M:%S", "current_date": "%Y-%m-%d", "current_time": "%H:%M:%S"}

_DATE_FUNCTIONS = "date", "datetime", "julianday", "strftime", "time", "timediff", "unixepoch"

_NOW = {"now", "subsec", "subsecond"}
"""As a time value, each of these reads the clock."""


class Functions:
    """The replacements on one connection.

    Args:
        reject: Fails the running statement with a message.

    Attributes:
        time: The time of the running entry, in nanoseconds. None during the first migration, which has no entry.
    """

    def __init__(self, db: sqlite3.Connection, reject: Callable[[str], NoReturn]) -> None:
        self.time: int | None = None
        self._reject = reject
        self._originals = sqlite3.connect(":memory:", check_same_thread=False)
        built_in = {name for (name,) in self._originals.execute("SELECT name FROM pragma_function_list")}
        for name in built_in.intersection(_FORBIDDEN):
            db.create_function(name, -1, partial(self._forbid, name))
        for name in built_in.intersection(_DATE_FUNCTIONS):
            db.create_function(name, -1, partial(self._compute_date, name), deterministic=True)
        for name in _CURRENT:
            db.create_function(name, 0, partial(self._current, name))

    def close(self) -> None:
        self._originals.close()

    def _forbid(self, name: str, *_: object) -> NoReturn:
        self._reject(f"{name}() differs between nodes: {_FORBIDDEN[name]}")

    def _current(self, name: str) -> str:
        if self.time is None:
            self._reject(f"the first migration runs outside the log, and has no {name.upper()}: use a later migration")
        return time.strftime(_CURRENT[name], time.gmtime(self.time // NANOSECONDS))

    def _compute_date(self, name: str, *arguments: Any) -> Any:
        """Calls the built-in function on a second connection, unless it would read the clock or the time zone."""
        words = [_word(each) for each in (arguments[1:] if name == "strftime" else arguments)]
        times = words if name == "timediff" else words[:1]
        if not times or _NOW.intersection(times):
            self._reject(f"{name}() with 'now' or without a time reads the node's clock: pass CURRENT_TIMESTAMP")
        for zone in ("localtime", "utc"):
            if zone in words[1:]:
                self._reject(f"{name}() with '{zone}' uses the node's time zone: store UTC, or add a fixed offset")
        marks = ", ".join("?" * len(arguments))
        return self._originals.execute(f"SELECT {name}({marks})", arguments).fetchall()[0][0]


def _word(value: object) -> str:
    """Returns an argument as SQLite compares it with its keywords."""
    if isinstance(value, bytes):
        value = value.decode("latin-1")
    return value.partition("\0")[0].lower() if isinstance(value, str) else ""
