"""When a leader's heartbeats may be repeated while its event loop stalls (R31).

A repeat is a duplicate, which the network could have made too. So it needs no step of the core, and a different thread
may send it. Its answer only tells the leader that the follower is alive.
"""

from typing import NamedTuple

from pyraft_lite.core.configuration import Server
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse, Response

INTERVAL = 0.1
"""Heartbeat timeouts between two repeats."""

FIRST, LAST = 0.3, 3
"""Heartbeat timeouts after a follower's last handled response from which, and until which, repeats are due."""

LONGEST_STALL = 4.0
"""Seconds that all of our clients wait for a silent leader. If it stayed for longer, it would commit each attempt that
they abandon."""


class Repeat(NamedTuple):
    """A heartbeat that may be sent again.

    Attributes:
        handled_at: When the leader last handled a response of this follower, other than the answer to a repeat.
        timeout: The heartbeat timeout.
    """

    to: Server
    heartbeat: AppendEntriesRequest
    handled_at: float
    timeout: float

    def is_due(self, now: float, accepted_at: float) -> bool:
        """Returns whether to send it, if the follower last accepted a repeat at that time.

        A follower that does not answer gets none: this leader may be cut off, and would only delay the election.
        """
        last = min(LAST * self.timeout, LONGEST_STALL - self.timeout)  # The follower then waits for one more timeout.
        is_late = FIRST * self.timeout < now - self.handled_at < last
        return is_late and now < max(self.handled_at, accepted_at) + self.timeout


def is_accepted(response: Response) -> bool:
    """Returns whether the receiver of a heartbeat follows its sender."""
    return isinstance(response, AppendEntriesResponse) and response.success
