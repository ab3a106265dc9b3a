"""The arguments of a replay."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from math import inf
from os import PathLike
from pathlib import Path
from typing import NamedTuple

from grpc_lite import system
from pyraft_lite.objects.replay.report import RecordedCall


class Point(NamedTuple):
    """The place after the last entry that exceeds neither an index nor a Unix time. By default, the end of the log."""

    last: float = inf
    time: float = inf
    text: str = ""

    def is_before(self, index: int, time: float) -> bool:
        return index > self.last or time > self.time


@dataclass(frozen=True)
class Plan:
    """The arguments of a replay; see :meth:`.Replicated.in_memory`."""

    history: Path
    base: Path | None = None
    since: Point | None = None
    until: Point | None = None
    skip: Callable[[RecordedCall], object] | None = None


def make_plan(
    replay: str | PathLike[str] | None,
    restore: str | PathLike[str] | None,
    since: object,
    until: object,
    skip: Callable[[RecordedCall], object] | None,
) -> Plan | None:
    """Checks the arguments of ``in_memory``. Returns None if they ask for no replay."""
    if replay is None:
        if (since, until, skip) != (None, None, None):
            raise TypeError("since=, until= and skip= need replay=")
        return None
    if skip is not None and not callable(skip):
        raise TypeError(f"skip is {skip!r}: want a function, such as lambda call: call.command == 'expire'")
    base = None if restore is None else Path(restore).expanduser()
    start = _to_point("since", since)
    if start is not None and system.unix_time() < start.time < inf:
        raise ValueError(f"{start.text} is in the future: check its time zone")
    return Plan(Path(replay).expanduser(), base, start, _to_point("until", until), skip)


def _to_point(name: str, value: object) -> Point | None:
    """Reads an argument, which may be text from a command line. A time without a zone is local."""
    if value is None:
        return None
    if isinstance(value, str):
        with suppress(ValueError):
            value = int(value) if value.strip().isdecimal() else datetime.fromisoformat(value.strip())
    if isinstance(value, datetime):
        return Point(time=value.timestamp(), text=f"{name}={value.astimezone(value.tzinfo).isoformat()}")
    if type(value) is int and value >= 0:
        return Point(last=value, text=f"{name}={value}")
    raise ValueError(f"{name} is {value!r}: want a log index, a datetime, or a time such as '2026-03-01T19:02:11Z'")
