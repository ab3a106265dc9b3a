"""Replaces the SQL functions whose results would differ between nodes.

A replacement also applies to defaults and triggers, where an authorizer would miss the function.
"""

import sqlite3
import time
from collections.abc import Callable
from enum import Enum, auto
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

_OF_CONNECTION = {"load_extension", "sqlite_offset", "total_changes"}
"""A second connection cannot compute these."""

_CURRENT = {"current_timestamp": "%Y-%m-%d %H:%M:%S", "current_date": "%Y-%m-%d", "current_time": "%H:%M:%S"}

DATE_FUNCTIONS = "date", "datetime", "julianday", "strftime", "time", "timediff", "unixepoch"

NOW = {"now", "subsec", "subsecond"}
"""As a time value, each of these reads the clock."""


class Mode(Enum):
    """The kind of the running statement.

    Attributes:
        COMMAND: Part of a command or migration. 'now' must keep failing there, or old entries would change outcomes.
        RECORDED: A write of a transaction, in which 'now' is the time of the batch.
        RECORDED_WITHOUT_NOW: The same, if an index or generated column names a date function. A stored 'now' would
            give it a different value in each transaction, which SQLite reports as corruption.
        UNRECORDED: A read of a transaction. Only the leader runs it, so it need not be deterministic.
    """

    COMMAND = auto()
    RECORDED = auto()
    RECORDED_WITHOUT_NOW = auto()
    UNRECORDED = auto()


class Functions:
    """The replacements on one connection.

    Args:
        reject: Fails the running statement with a message.

    Attributes:
        time: The time of the running entry, in nanoseconds. None during the first migration, which has no entry.
    """

    def __init__(self, db: sqlite3.Connection, reject: Callable[[str], NoReturn]) -> None:
        self.time: int | None = None
        self.mode = Mode.COMMAND
        self._reject = reject
        self._originals = sqlite3.connect(":memory:", check_same_thread=False)
        built_in = {name for (name,) in self._originals.execute("SELECT name FROM pragma_function_list")}
        for name in built_in.intersection(_FORBIDDEN):
            db.create_function(name, -1, partial(self._forbid, name))
        for name in built_in.intersection(DATE_FUNCTIONS):
            db.create_function(name, -1, partial(self._compute_date, name), deterministic=True)
        for name in _CURRENT:
            db.create_function(name, 0, partial(self._current, name))

    def close(self) -> None:
        self._originals.close()

    def _forbid(self, name: str, *arguments: Any) -> Any:
        advice = _FORBIDDEN[name]
        if self.mode is not Mode.COMMAND and advice == _PASS_IT:
            advice = "compute the value in Python, and bind it as a parameter"
        if self.mode is not Mode.UNRECORDED or name in _OF_CONNECTION:
            self._reject(f"{name}() differs between nodes: {advice}")
        return self._call_original(name, arguments)

    def _current(self, name: str) -> str:
        if self.time is None:
            self._reject(f"the first migration runs outside the log, and has no {name.upper()}: use a later migration")
        return time.strftime(_CURRENT[name], time.gmtime(self.time // NANOSECONDS))

    def _compute_date(self, name: str, *arguments: Any) -> Any:
        """Calls the built-in function on a second connection, without the clock or the time zone of this node."""
        words = [_word(each) for each in (arguments[1:] if name == "strftime" else arguments)]
        times = words if name == "timediff" else words[:1]
        if not times or NOW.intersection(times):
            arguments = self._replace_now(name, arguments)
        for zone in ("localtime", "utc"):
            if zone in words[1:] and self.mode is not Mode.UNRECORDED:
                self._reject(f"{name}() with '{zone}' uses the node's time zone: store UTC, or add a fixed offset")
        return self._call_original(name, arguments)

    def _replace_now(self, name: str, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Returns the arguments of a date function, with the time of the batch in place of the clock."""
        usage = f"{name}() with 'now' or without a time"
        if self.mode is Mode.COMMAND or self.time is None:
            self._reject(f"{usage} reads the node's clock: pass CURRENT_TIMESTAMP")
        if self.mode is Mode.RECORDED_WITHOUT_NOW:
            reason = "since an index or generated column names a date function"
            self._reject(f"{usage} is not allowed in a write, {reason}: pass CURRENT_TIMESTAMP")
        now = f"{self._current('current_timestamp')}.{self.time % NANOSECONDS // 1_000_000:03}Z"
        if name == "timediff":
            return tuple(now if _word(each) in NOW else each for each in arguments)
        at = 1 if name == "strftime" else 0
        if len(arguments) < at:
            return arguments
        modifiers = arguments[at:]  # As a time value, 'subsec' is short for 'now' with that modifier.
        if modifiers and _word(modifiers[0]) == "now":
            modifiers = modifiers[1:]
        return *arguments[:at], now, *modifiers

    def _call_original(self, name: str, arguments: tuple[Any, ...]) -> Any:
        marks = ", ".join("?" * len(arguments))
        return self._originals.execute(f"SELECT {name}({marks})", arguments).fetchall()[0][0]


def _word(value: object) -> str:
    """Returns an argument as SQLite compares it with its keywords."""
    if isinstance(value, bytes):
        value = value.decode("latin-1")
    return value.partition("\0")[0].lower() if isinstance(value, str) else ""
