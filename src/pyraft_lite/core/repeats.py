"""When a leader's heartbeats may be repeated while its event loop stalls (R31).

A repeat is a duplicate, which the network could have made too. So it needs no step of the core, and a different thread
may send it. Its answer only tells the leader that the follower is alive.
"""

from typing import NamedTuple

from pyraft_lite.core.configuration import Server
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse, Response
from pyraft_lite.core.settings import Settings

START_AFTER_INTERVALS = 3
"""Intervals after a follower's last handled response from which repeats are due. Regular heartbeats take up to two."""

STOP_AFTER_HEARTBEAT_TIMEOUTS = 3
"""Heartbeat timeouts after that response at which they end."""

MAX_STALL_SECONDS = 4.0
"""Seconds that all of our clients wait for a silent leader. If it stayed for longer, it would commit each attempt that
they abandon."""


def interval(settings: Settings) -> float:
    """Returns the seconds between two repeats. The leader, too, must hear of one within its own timeout (R13)."""
    return min(settings.heartbeat_timeout / 10, settings.quorum_timeout / 5)


class Repeat(NamedTuple):
    """A heartbeat that may be sent again.

    Attributes:
        handled_at: When the leader last handled a response of this follower, other than the answer to a repeat.
    """

    to: Server
    heartbeat: AppendEntriesRequest
    handled_at: float
    settings: Settings

    def is_due(self, now: float, accepted_at: float) -> bool:
        """Returns whether to send it, if the follower last accepted a repeat at that time.

        A follower that does not answer gets none: this leader may be cut off, and would only delay the election.
        """
        timeout = self.settings.heartbeat_timeout
        # After the last repeat, the follower waits for one more timeout before it starts an election.
        last = min(STOP_AFTER_HEARTBEAT_TIMEOUTS * timeout, MAX_STALL_SECONDS - timeout)
        is_late = START_AFTER_INTERVALS * interval(self.settings) < now - self.handled_at < last
        return is_late and now < max(self.handled_at, accepted_at) + timeout


def is_accepted(response: Response) -> bool:
    """Returns whether the receiver of a heartbeat follows its sender."""
    return isinstance(response, AppendEntriesResponse) and response.success
