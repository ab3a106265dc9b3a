"""Times the unary calls of an application's services, and logs the slow ones."""

import asyncio
import logging
from bisect import bisect_left
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from grpc_lite import system
from pyraft_lite.runtime.api import BUCKETS, Timing
from pyraft_lite.runtime.node_log import NodeLog
from pyraft_lite.runtime.slowness.stalls import Stalls
from pyraft_lite.runtime.slowness.work import Work

SLOW_CALL_TIME = 1.0

SLOW_APPLY = 0.05
"""Seconds from which ``Raft.apply`` adds its time to :data:`apply_seconds`."""

DEADLINE_MARGIN = 0.05
"""A client cancels its call at the deadline, which the server sees up to so many seconds later."""

CALL_BUCKETS = (*BUCKETS, 5.0, 10.0, 30.0)

MAX_METHODS = 256
"""Further methods share the histogram ``other``, since a generic handler may accept any path."""

MAX_KINDS = 12
"""Further methods and functions share one rate limit."""

logger = logging.getLogger("node")


@dataclass(slots=True)
class CallTrace:
    """What the database has done for a gRPC call. Its tasks may outlive it, and then find no method here.

    Attributes:
        is_unary: The call is running, and reports its work when it ends. A stream does not.
        count, seconds, work: The number of its transactions and reads, their total time, and the one to report.
    """

    method: str
    context: Any
    is_unary: bool
    count: int = 0
    seconds: float = 0.0
    work: Work | None = None


_NO_CALL = CallTrace("", None, False)

current_trace = ContextVar("current_trace", default=_NO_CALL)
apply_seconds = ContextVar("apply_seconds", default=0.0)


class SlowCalls:
    """A :class:`~grpc_lite.server.admission.CallObserver`. Call its methods on the event loop.

    Attributes:
        threshold: The seconds from which a call is logged.
        timings: The histograms, by the path of the method. None if nothing reads them.
    """

    def __init__(self, stalls: Stalls, *, has_database: bool) -> None:
        self.threshold = SLOW_CALL_TIME
        self.timings: dict[str, Timing] | None = None
        self.observes_starts = has_database
        self._stalls = stalls
        # Separate, so that neither victims nor long polls crowd a culprit out.
        self._culprits = NodeLog(logger, 10, 60, MAX_KINDS)
        self._victims = NodeLog(logger, 10, 60, MAX_KINDS)
        self._unexplained = NodeLog(logger, 60, 3600, MAX_KINDS)

    def call_started(self, path: str, context: Any, is_unary: bool) -> None:
        current_trace.set(CallTrace(path, context, is_unary))

    def call_ended(self, path: str, context: Any, code: object, seconds: float, queued: float) -> None:
        if self.timings is not None:
            timing = self.timings.get(path) or _add_timing(self.timings, path)
            timing.counts[bisect_left(CALL_BUCKETS, seconds)] += 1
            timing.total += seconds
        if seconds < self.threshold and not self.observes_starts:
            return
        trace = current_trace.get()
        work = trace.work
        trace.method, trace.context, trace.is_unary, trace.work = "", None, False, None
        if seconds < self.threshold and (work is None or work.ended < work.finished or not work.is_running):
            return
        status = getattr(code, "name", code or "OK")
        remaining = context.time_remaining()
        if status == "CANCELLED" and remaining is not None and remaining < DEADLINE_MARGIN:
            status = "DEADLINE_EXCEEDED"
        fields = {"method": path[:200], "peer": context.peer(), "status": status, "seconds": seconds}
        if queued:
            fields["queued"] = queued
        if work is None and apply_seconds.get():
            fields["commit"] = apply_seconds.get()
        if trace.count > 1:
            fields |= {"database_calls": trace.count, "database_seconds": trace.seconds}
        self._report(fields, work, max(trace.seconds, apply_seconds.get()))

    def work_finished(self, work: Work, trace: CallTrace) -> None:
        """Notes that the caller of a transaction, command or read has resumed."""
        work.finished = system.monotonic()
        if trace.is_unary:
            trace.count += 1
            trace.seconds += work.finished - work.created
            if trace.work is None or self._rank(work) > self._rank(trace.work):
                trace.work = work
        elif work.seconds >= self.threshold or work.is_running:
            fields: dict[str, Any] = {"method": work.method[:200]} if work.method else {}
            if trace.context is not None:
                fields["peer"] = trace.context.peer()
            self._report(fields | {"seconds": work.seconds}, work, work.seconds)

    def _rank(self, work: Work) -> tuple[bool, float]:
        return work.running >= self.threshold, work.seconds

    def _report(self, fields: dict[str, Any], work: Work | None, in_library: float) -> None:
        if work is not None and work.is_running:  # A culprit's client often gives up first.
            asyncio.get_running_loop().call_later(0.1, self._report, fields, work, in_library)
            return
        seconds = max(fields["seconds"], work.running if work else 0)
        if seconds < self.threshold:
            return
        if stall := self._stalls.within(seconds):
            fields["stalled"] = stall.seconds

        if work is not None and work.running >= min(self.threshold, seconds / 2):
            log, message, kind = self._culprits, f"slow {work.lane.kind}", work.name
        elif fields.get("queued", 0) + (work.waiting if work else 0) >= seconds / 2:
            log, message, kind = self._victims, "delayed call", ""
        else:
            may_be_long_poll = in_library + fields.get("stalled", 0) < seconds / 2
            log = self._unexplained if may_be_long_poll else self._victims
            message, kind = "slow call", fields.get("method", "")

        def describe() -> dict[str, object]:
            explained = fields | work.explain() if work else fields
            return {name: round(each, 3) if isinstance(each, float) else each for name, each in explained.items()}

        log.write_slowest(message, kind, seconds, describe)


def _add_timing(timings: dict[str, Timing], path: str) -> Timing:
    name = path if len(timings) < MAX_METHODS else "other"
    return timings.setdefault(name, Timing([0] * (len(CALL_BUCKETS) + 1)))
