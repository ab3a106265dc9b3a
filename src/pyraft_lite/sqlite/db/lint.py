"""Warns of defaults, constraints and triggers that SQLite accepts, but that fail in a replicated write."""

import logging
from collections.abc import Iterator, Sequence

from pyraft_lite.sqlite.db.classifier import function_calls, stores_dates
from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.db.functions import DATE_FUNCTIONS, NOW
from pyraft_lite.sqlite.db.statements import tokens

logger = logging.getLogger("node")


def warn_of_failing_calls(handle: Handle, *, takes_commands: bool) -> None:
    """Logs each table or trigger that needs the node's clock, time zone or random numbers. See ``functions.py``."""
    rows = handle.sql("SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL")
    definitions = [(kind, name, tokens(sql)) for kind, name, sql in rows]
    now_fails_in = "commands" if takes_commands else ""
    if any(stores_dates(words) for _, _, words in definitions):
        now_fails_in = "all writes, since an index or generated column names a date function"
    for kind, name, words in definitions:
        if kind in ("table", "trigger"):
            for problem in dict.fromkeys(_find_problems(words, now_fails_in)):
                logger.warning("the %s %s calls %s", kind, name, problem)


def _find_problems(words: Sequence[str], now_fails_in: str) -> Iterator[str]:
    for name, inner in function_calls(words):
        if name in ("random", "randomblob"):
            yield f"{name}(), which fails in all writes: pass the value as a parameter"
        if name not in DATE_FUNCTIONS:
            continue
        values = {each.strip("'").lower() for each in inner}
        has_time = "," in inner if name == "strftime" else bool(inner)
        time = inner[2:3] if name == "strftime" else inner[:1]  # Only here does 'subsec' read the clock.
        reads_clock = not has_time or "now" in values or any(each.strip("'").lower() in NOW for each in time)
        if reads_clock and now_fails_in:
            usage = f"{name}() with 'now' or without a time"
            yield f"{usage}, which fails in {now_fails_in}: add a migration that passes CURRENT_TIMESTAMP instead"
        if any(each.lower() in ("'localtime'", "'utc'") for each in inner):
            yield f"{name}() with the node's time zone, which fails in all writes: store UTC, or add a fixed offset"
