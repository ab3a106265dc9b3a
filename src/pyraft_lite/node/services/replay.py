"""The progress of a node through the log that it had at startup."""

from collections.abc import Callable

from grpc_lite import system
from pyraft_lite.pb.private.raft_status_pb2 import Members
from pyraft_lite.runtime import Raft

REPORT_INTERVAL = 1.0
"""The minimum number of seconds between two reports of progress, each of which goes to all clients."""


class ReplayProgress:
    """Follows the replay of a node that has just started. Calls ``report`` as it advances, and when it finishes."""

    def __init__(self, raft: Raft, report: Callable[[], None]) -> None:
        self._raft = raft
        self._report = report
        self._last_index = raft.last_index
        self._is_finished = raft.applied_index >= raft.last_index
        self._next_report = 0.0
        raft.observe_applied(self._advance)

    def current(self) -> Members.Replay | None:
        """Returns the progress, or None if the replay has finished."""
        if self._is_finished:
            return None
        return Members.Replay(applied_index=self._raft.applied_index, last_index=self._last_index)

    def _advance(self) -> None:
        if self._is_finished:
            return
        self._last_index = min(self._last_index, self._raft.last_index)  # A leader may have truncated the log.
        self._is_finished = self._raft.applied_index >= self._last_index
        if self._is_finished or system.monotonic() >= self._next_report:
            self._next_report = system.monotonic() + REPORT_INTERVAL
            self._report()
