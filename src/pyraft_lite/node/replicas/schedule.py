"""Decides when the leader starts a round."""

from collections.abc import Callable
from math import inf

from grpc_lite import system
from grpc_lite.client.channel import Channel
from pyraft_lite.node.members import LEVEL_TIMEOUT, ask_other_voters
from pyraft_lite.runtime import Raft, State

IDLE_INTERVAL = 3600.0
"""Seconds between two rounds without new entries. Such rounds find outside writes and corrupt data."""

EARLY_INTERVAL = 600.0
"""Seconds between two rounds that reports of a different effect bring forward."""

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
        self._index = self._polled_index = 0
        self._early_at = -inf
        self._since = system.monotonic()
        self._digest_time = 0.0

    def note_round_entry(self, index: int) -> None:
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
        # A leader in the minority may log nothing, while a voter that has missed the round needs one to succeed it.
        if raft.applied_index == self._index and not raft.guard.is_in_minority:
            pause = max(pause, IDLE_INTERVAL)
        return system.monotonic() - self._since >= pause

    async def is_contradicted(self, channel: Callable[[str], Channel]) -> bool:
        """Returns whether most voters report a different effect since the last round, which justifies an early one.

        Such a report moves no leadership by itself: it does not show who is right, so leadership could circle.
        """
        raft, index = self._raft, self._raft.applied_index
        if raft.state is not State.LEADER or raft.internal.managed is None or index == self._polled_index:
            return False
        if system.monotonic() < self._early_at + EARLY_INTERVAL:
            return False
        statuses = (await ask_other_voters(raft, channel, LEVEL_TIMEOUT)).values()
        self._polled_index = min([each.applied_index for each in statuses], default=0)
        reports = sum(each.trouble.differing_entry > self._index for each in statuses)
        if 2 * reports <= len(raft.configuration.voters):
            return False
        self._early_at = system.monotonic()
        return True
