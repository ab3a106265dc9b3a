"""The state machine of a replay. It applies entries by the rules of a node, so sessions and keys decide as they did."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import NamedTuple

import msgspec

from pyraft_lite.core.entry import Entry
from pyraft_lite.core.errors import StorageError
from pyraft_lite.history.blocks import UNKNOWN
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.codec.exceptions import unpack_exception
from pyraft_lite.objects.codec.state.display import JsonWriter
from pyraft_lite.objects.compat.formats import SWITCHES, ClusterVersion
from pyraft_lite.objects.errors import CommandError, UpgradeNeededError
from pyraft_lite.objects.execution.host import Host
from pyraft_lite.objects.execution.watchdog import CallInterrupted, Watchdog
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Command, ExactResponse, Response, decode_response
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.replay.interrupted import InterruptedCommands
from pyraft_lite.objects.replay.report import MAX_CHANGES, ChangedCall, RecordedCall, ReplayReport

_SKIPPED = msgspec.msgpack.encode(Response(error="CommandError", details=("a replay has skipped this call",)))
_MAX_TEXT = 1000

INTERRUPTED_LIMIT = 5.0
"""Seconds of CPU time for a call that a node has interrupted. It runs at all since this version may have the fix."""


class _Outcome(NamedTuple):
    value: object
    text: str


class ReplayMachine(ObjectMachine):
    """Compares the outcome of each call with the recorded one.

    Attributes:
        skip: Returns whether a call must not run.
        skipped_interruptions: The indexes of the skipped calls that a node had interrupted.
    """

    def __init__(self, kind: type[Base], host: Host, report: ReplayReport, interrupted: InterruptedCommands) -> None:
        super().__init__(kind, ClusterVersion.FIRST, host)
        self.skip: Callable[[RecordedCall], object] | None = None
        self.skipped_interruptions: set[int] = set()
        self._report = report
        self._interrupted = interrupted
        self._recorded = UNKNOWN

    def replay(self, entry: Entry, recorded: bytes) -> None:
        self._recorded = recorded
        self.apply(entry)

    def run_command(self, command: Command, index: int, time: float) -> bytes:
        if command.method in SWITCHES:
            return super().run_command(command, index, time)
        report = self._report
        if self.skip is not None and self.skip(self._describe(command, index, time)):
            self.last_runs[command.method] = index  # A difference names it.
            report.skipped += 1
            if self._interrupted.include(index, self._recorded):
                self.skipped_interruptions.add(index)
            return _SKIPPED
        try:
            response = self._run_call(command, index, time)
        except CallInterrupted:
            raise StorageError(
                f"cannot replay entry {self._describe(command, index, time)}: a node interrupted this call, and it "
                f"still runs after {INTERRUPTED_LIMIT:g} s of CPU time; omit it with skip=lambda call: call.index == "
                f"{index}, or, to keep its partial changes, set since= to a later base that raftadmin FILE check lists"
            ) from None
        except StorageError as error:
            call, reason = self._describe(command, index, time), str(error).rpartition("; ")[0]
            step = "use a version that accepts the call, or omit it with skip= and an earlier since="
            raise StorageError(f"cannot replay entry {call}: {reason}; {step}") from None
        report.commands += 1
        if self._recorded == UNKNOWN:
            report.unknown += 1
        elif response != self._recorded and (change := self._find_change(self.methods[command.method], response)):
            report.changed += 1
            if len(report.changes) < MAX_CHANGES:
                report.changes.append(ChangedCall(self._describe(command, index, time), *change))
        return response

    def _run_call(self, command: Command, index: int, time: float) -> bytes:
        if not self._interrupted.include(index, self._recorded):
            return super().run_command(command, index, time)
        watchdog = Watchdog()
        with watchdog.watching(INTERRUPTED_LIMIT):
            response: bytes = watchdog.run(command.method, super().run_command, command, {"index": index, "time": time})
        return response

    def _describe(self, command: Command, index: int, time: float) -> RecordedCall:
        try:
            arguments = self.methods[command.method].decode_arguments(bytes(command.arguments))
        except (KeyError, ValueError, UpgradeNeededError):
            arguments = None
        return RecordedCall(index, datetime.fromtimestamp(time, UTC), command.method, arguments)

    def _find_change(self, method: Method, response: bytes) -> tuple[str, str] | None:
        """Returns both outcomes if they differ. Their bytes also depend on tracebacks, sets and new fields."""
        old, new = decode_response(self._recorded), decode_response(response)
        if old.raised is not None and old.raised == new.raised and old.details == new.details:
            return None
        before, after = self._outcome(method, old), self._outcome(method, new)
        if _are_equal(before.value, after.value):
            return None
        if before.text == after.text:  # They differ in what ``repr`` omits.
            return before.text, f"{after.text} with different attributes"
        return before.text, after.text

    def _outcome(self, method: Method, response: ExactResponse) -> _Outcome:
        if response.error:
            error = unpack_exception(self._kind, response, method.function.__module__)
            return _Outcome(error, f"raised {error!r:.{_MAX_TEXT}}")
        try:
            result = method.decode_result(msgspec.structs.replace(response, warning=""))
        except CommandError:
            return _Outcome(response, "returned a value that this version cannot decode")
        return _Outcome(result, f"returned {result!r:.{_MAX_TEXT}}")


def _are_equal(old: object, new: object) -> bool:
    """Compares all attributes: ``==`` ignores some, and is false for NaN and for exceptions."""
    return type(old) is type(new) and "".join(JsonWriter().write(old)) == "".join(JsonWriter().write(new))
