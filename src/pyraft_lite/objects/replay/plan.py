"""The arguments of a replay."""

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from math import inf
from os import PathLike
from pathlib import Path
from typing import NamedTuple

import click

from grpc_lite import system
from pyraft_lite.objects.replay.report import RecordedCall
from pyraft_lite.program.flags import Duration

_UNIX_TIME = re.compile(r"[0-9]{10}\.[0-9]+")
_MICROSECONDS = re.compile(r"[.,][0-9]{4}")
_REST_OF_MILLISECOND = 999e-6


class Point(NamedTuple):
    """The place after the last entry that exceeds neither an index nor a Unix time. By default, the end of the log."""

    last: float = inf
    time: float = inf
    text: str = ""

    def is_before(self, index: int, time: float) -> bool:
        """Compares times to the microsecond, as a ``datetime`` shows them."""
        return index > self.last or round(time, 6) > self.time


@dataclass(frozen=True)
class Plan:
    """The arguments of a replay; see :meth:`.Replicated.in_memory`. ``is_check`` marks one of ``check_replay``."""

    history: Path
    base: Path | None = None
    since: Point | None = None
    until: Point | None = None
    skip: Callable[[RecordedCall], object] | None = None
    is_check: bool = False


def make_plan(
    replay: str | PathLike[str] | None,
    restore: str | PathLike[str] | None,
    since: object,
    until: object,
    skip: Callable[[RecordedCall], object] | None,
    *,
    is_check: bool = False,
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
    end = _to_point("until", until)
    if end is not None and isinstance(until, str) and not _MICROSECONDS.search(until):
        end = end._replace(time=round(end.time + _REST_OF_MILLISECOND, 6))  # Printed times are truncated.
    return Plan(Path(replay).expanduser(), base, start, end, skip, is_check)


def _to_point(name: str, value: object) -> Point | None:
    """Reads an argument, which may be text from a command line. A time without a zone is local."""
    if value is None:
        return None
    if isinstance(value, str | float):
        with suppress(ValueError, OverflowError, click.BadParameter):
            value = _parse(str(value).strip())
    if isinstance(value, datetime):
        return Point(time=value.timestamp(), text=f"{name}={value.astimezone(value.tzinfo).isoformat()}")
    if type(value) is int and value >= 0:
        return Point(last=value, text=f"{name}={value}")
    forms = "a log index, a datetime, a time such as '2026-03-01T19:02:11Z', or an age such as '90m'"
    raise ValueError(f"{name} is {value!r}: want {forms}")


def _parse(text: str) -> int | datetime:
    """Reads the forms of ``raftadmin``: an index, a Unix time as in its JSON, ISO 8601, or an age as in ``--since``."""
    if text.isdecimal():
        return int(text)
    if _UNIX_TIME.fullmatch(text):
        return datetime.fromtimestamp(float(text), UTC)
    with suppress(ValueError):
        return datetime.fromisoformat(text.replace(" at ", " ").replace(" UTC", "Z"))
    age = Duration().convert(text, None, None)
    if age <= 0:
        raise ValueError("an age must be positive")
    return datetime.fromtimestamp(system.unix_time() - age, UTC)
