"""Finds the place in a history that an operator names. A moment that the history lacks is an error."""

import re
from math import inf
from typing import NamedTuple

from pyraft_lite.core.entry import NANOSECONDS
from pyraft_lite.core.errors import RaftError
from pyraft_lite.history.points import Point
from pyraft_lite.history.reader import History
from pyraft_lite.program.output import format_time
from pyraft_lite.sqlite.recovery.writes import batch_in

_POSITION = re.compile(r"([1-9][0-9]*):(0|[1-9][0-9]*)")
"""Has no leading zeros, so that it does not take a time of day, such as 12:00."""


class Position(NamedTuple):
    """The place after the first ``number`` transactions of an entry."""

    entry: int
    number: int

    def __str__(self) -> str:
        return f"{self.entry}:{self.number}"


def parse_position(text: str) -> Position | None:
    """Returns None if the text has a different form."""
    found = _POSITION.fullmatch(text.strip())
    return Position(int(found[1]), int(found[2])) if found else None


def not_covered(moment: str) -> RaftError:
    """Returns the error for a moment before or after a history, or in a gap."""
    step = "raftadmin FILE check lists what it has; a different node's history may have more"
    return RaftError(f"the history does not cover {moment}: {step}")


def locate(history: History, until: Point | Position | None) -> Position:
    """Returns the place within the first entry that a replay does not apply in full."""
    if until is None:
        if history.has_corrupt_end:
            raise RaftError("the end of the history is corrupt: choose an earlier moment with --until")
        return Position(max(history.end, history.snapshot_index) + 1, 0)
    if isinstance(until, Position):
        return _check_position(history, until)
    if until.time == inf:
        until.check_index(history)
        return Position(int(until.last) + 1, 0)
    return Position(_last_entry_at(history, until) + 1, 0)


def _check_position(history: History, position: Position) -> Position:
    record = next(history.records(position.entry), None)
    if record is None or record.entry.index != position.entry:
        raise not_covered(f"the position {position}")
    batch = batch_in(record.entry)
    last = Position(position.entry, len(batch.records) if batch else 1)
    if position > last:
        raise RaftError(f"the position {position} does not exist: its entry ends at {last}")
    return Position(position.entry + 1, 0) if position == last else position


def _last_entry_at(history: History, until: Point) -> int:
    """The time must lie between two consecutive entries, between a base and the next entry, or on the last entry."""
    index, time = 0, 0.0
    for entry, _ in history.entries(1):
        if until.is_before(entry.index, entry.appended_at / NANOSECONDS):
            previous = entry.index - 1
            follows_base = any(0 < each.last == previous and each.time <= until.time for each in history.bases)
            if (time and index == previous) or follows_base:
                return previous
            raise not_covered(until.text)
        index, time = entry.index, entry.appended_at / NANOSECONDS
    if not time:
        raise not_covered(until.text)
    if format_time(time) != format_time(until.time):
        raise RaftError(
            f"{until.text} is after the last entry, of {format_time(time)}: name an earlier moment, or none"
        )
    return index
