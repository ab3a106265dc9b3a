"""Decides when the leader starts a round."""

from grpc_lite import system
from pyraft_lite.runtime import Raft, State

IDLE_INTERVAL = 3600.0
"""Seconds between two rounds without new entries. Such rounds find outside writes and corrupt data."""

REST_PER_DIGEST = 20
"""Rounds are at least this many times their digest's duration apart, so that they use less than 5 % of a core."""

REST_PER_FREEZE = 200
"""The same for the time that the view takes. It is more, because all nodes apply no commands meanwhile."""


class Schedule:
    """Follows the rounds on every node, since any of them may become the leader.

    Args:
        interval: The least time between two rounds, in seconds.
    """

    def __init__(self, raft: Raft, interval: float) -> None:
        self._raft = raft
        self._interval = interval
        self._index = 0
        self._since = system.monotonic()
        self._digest_time = 0.0

    def note_marker(self, index: int) -> None:
        self._index = index
        self._since = system.monotonic()

    def note_finish(self, digest_time: float) -> None:
        """Starts the pause after a round, in which the slowest node took so many seconds."""
        self._digest_time = digest_time
        self._since = system.monotonic()

    def is_due(self) -> bool:
        raft = self._raft
        if raft.state is not State.LEADER or len(raft.configuration.servers) < 2 or raft.disk_full:
            return False
        pause = max(self._interval, REST_PER_DIGEST * self._digest_time, REST_PER_FREEZE * raft.freeze_time)
        # An outvoted leader may log nothing, while a voter that has missed the round needs one to succeed it.
        if raft.applied_index == self._index and not raft.guard.is_outvoted:
            pause = max(pause, IDLE_INTERVAL)
        return system.monotonic() - self._since >= pause
