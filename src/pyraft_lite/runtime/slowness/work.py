"""Where the time of a transaction or read goes, and which function it has waited for."""

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import msgspec

from grpc_lite import system
from grpc_lite.server.observing import ObservedCall
from pyraft_lite.program.logs import escape_control
from pyraft_lite.runtime.slowness.frames import name_of

NOTABLE = 0.002
"""Seconds from which a function is remembered as a possible cause of waiting."""

RELEVANT_SHARE = 0.1
"""A function or a statement is named only if it explains this share of the time."""

REDACTION_BUDGET = 20_000
"""The characters of SQL that one line may redact, since that happens on the event loop."""

LoggedAs = str | tuple[Callable[..., Any], Sequence[Any]]
"""A name for the log, or a function and its arguments, which are named only when needed."""


class Lane:
    """The transactions, or the reads, of a database.

    Attributes:
        redact: Removes the values from a statement.
        seconds: How long all functions have run.
        recent: The start, end and name of the last notable functions. A function itself would hold its request.
    """

    def __init__(self, kind: str, redact: Callable[[str], str]) -> None:
        self.kind = kind
        self.redact = redact
        self.seconds = 0.0
        self.active: set[Work] = set()
        self.recent: deque[tuple[float, float, str]] = deque(maxlen=1024)

    def describe_running(self) -> str:
        return ", ".join(map(str, self.active.copy()))

    def seconds_by_name(self, *periods: tuple[float, float]) -> dict[str, float]:
        """Returns how long each function has run within some periods."""
        running = [(each.began, inf, each.name) for each in self.active.copy()]
        seconds = defaultdict[str, float](float)
        for began, ended, name in (*self.recent.copy(), *running):
            for start, end in periods:
                if ended > start and began < end:
                    seconds[name] += min(ended, end) - max(began, start)
        return seconds


class Work(msgspec.Struct, eq=False):
    """One transaction, command or read. A moment that it has not reached is infinite.

    Attributes:
        call: The gRPC call, or the one that has started this task.
        queued, released: Between these moments, it runs or waits for others. Otherwise it waits for a quorum.
            ``queued`` is 0 if it was queued at once.
        began, ended: When its function ran.
        finished: When its caller resumed. If that was cancelled, the function may still be running.
        statements: The seconds of the function's statements, by their SQL. Negative for one that is invalid.
    """

    lane: Lane
    function: LoggedAs
    call: ObservedCall | None = None
    created: float = 0.0
    queued: float = 0.0
    began: float = inf
    ended: float = inf
    released: float = inf
    finished: float = inf
    statements: dict[str, float] = msgspec.field(default_factory=dict)

    def __str__(self) -> str:
        return f"a {self.lane.kind} ({escape_control(self.name)})"

    def begin(self) -> None:
        self.began = system.monotonic()
        self.lane.active.add(self)

    def end(self) -> None:
        lane, self.ended = self.lane, system.monotonic()
        seconds = self.ended - self.began
        lane.seconds += seconds
        lane.active.discard(self)
        if seconds > NOTABLE:
            lane.recent.append((self.began, self.ended, self.name))

    @property
    def name(self) -> str:
        function = self._function_name()
        if self.call is None or (self.call.has_ended and self.finished == inf):  # Its task has outlived the call.
            return function
        return f"{function} in {self.call.path.rpartition('/')[2]:.100}"

    @property
    def is_running(self) -> bool:
        return self.began < self.ended == inf

    @property
    def seconds(self) -> float:
        return self.finished - self.created

    @property
    def run_seconds(self) -> float:
        """The seconds of the function: infinite while it runs."""
        return 0.0 if self.began == inf else self.ended - self.began

    @property
    def waiting(self) -> float:
        return sum(end - start for start, end in self._waits())

    def explain(self) -> dict[str, object]:
        """Returns the fields for the log. Call it once the function has ended, or if it will never run."""
        (start, _), (_, end) = self._waits()
        fields: dict[str, object] = {
            "function": self._function_name(),
            "waiting": self.waiting,
            "running": self.run_seconds,
            "confirm" if self.lane.kind == "read" else "commit": self.seconds - (end - start),
        }
        name, seconds = _longest(self.lane.seconds_by_name(*self._waits()))
        if min(seconds, self.waiting) > RELEVANT_SHARE * self.seconds:
            fields["behind"] = name
        sql, seconds = _longest(self._redacted_statements())
        if seconds > max(RELEVANT_SHARE * self.run_seconds, NOTABLE):
            fields |= {"sql_seconds": seconds, "sql": sql}
        return fields

    def _function_name(self) -> str:
        return self.function if isinstance(self.function, str) else name_of(*self.function)

    def _redacted_statements(self) -> dict[str, float]:
        """Returns the seconds of the slowest statements. Those that differ only in their literals count as one."""
        totals, budget = defaultdict[str, float](float), REDACTION_BUDGET
        for sql, seconds in sorted(self.statements.items(), key=lambda item: -item[1]):
            if seconds < 0 or budget < 0:
                break
            totals[self.lane.redact(sql)] += seconds
            budget -= len(sql)
        return totals

    def _waits(self) -> list[tuple[float, float]]:
        """Returns the period before its function, and the one in which it waited for the rest of its batch."""
        end = min(self.released, self.finished)
        return [(min(self.queued or self.created, end), min(self.began, end)), (min(self.ended, end), end)]


def _longest(seconds: dict[str, float]) -> tuple[str, float]:
    return max(seconds.items(), key=lambda item: item[1], default=("", 0.0))
