"""Decides when a different thread may resend a leader's heartbeats while its event loop is blocked (R31).

If the application blocks the event loop for a few seconds, the core is not stepped and sends no heartbeats, so the
followers would elect a new leader. To prevent that, the core publishes one heartbeat per follower, which a thread sends
again. Such a *repeat* is safe without a step of the core, because it is a duplicate that the network could have made
too. Its response only tells the leader that the follower is alive.

The price is a slower failover from a leader whose event loop hangs for good, so repeats stop after a few seconds.
"""

from typing import NamedTuple

from pyraft_lite.core.configuration import Server
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse, Response
from pyraft_lite.core.settings import Settings

START_AFTER_INTERVALS = 3
"""Repeats start this many intervals (see :func:`interval`) after the core last handled a response of the follower.

By default, regular heartbeats are up to two intervals apart, so 3 keeps a healthy leader from sending repeats.
"""

STOP_AFTER_HEARTBEAT_TIMEOUTS = 3
"""Repeats stop this many heartbeat timeouts after that response, so that a leader that hangs is replaced. With the
default timeout of one second, 3 is the most that ``MAX_STALL_SECONDS`` allows."""

MAX_STALL_SECONDS = 4.0
"""The longest stall for which repeats may keep a leader in office. All of our clients wait this long for a silent
leader.

After that, a client may abandon its call and retry. A leader that outlasted the client would then commit both attempts.
"""


def interval(settings: Settings) -> float:
    """Returns the time between two repeats, in seconds.

    It must suit two timeouts: the follower's, and the one after which a leader without responses steps down (R13).
    """
    return min(settings.heartbeat_timeout / 10, settings.quorum_timeout / 5)


class Repeat(NamedTuple):
    """A heartbeat that may be sent again. It is immutable, so a different thread can read it without a lock.

    Attributes:
        handled_at: When the core last handled a response of this follower. Responses to repeats do not count, or
            repeats could prolong themselves.
    """

    to: Server
    heartbeat: AppendEntriesRequest
    handled_at: float
    settings: Settings

    def is_due(self, now: float, accepted_at: float) -> bool:
        """Returns whether to send the heartbeat now.

        A follower that has not answered for a heartbeat timeout gets no repeats. This leader may be cut off from the
        responses, and its heartbeats would then only delay the election of a successor.

        Args:
            accepted_at: When the follower last accepted a repeat.
        """
        timeout = self.settings.heartbeat_timeout
        # After the last repeat, the follower waits for one more timeout before it starts an election.
        last = min(STOP_AFTER_HEARTBEAT_TIMEOUTS * timeout, MAX_STALL_SECONDS - timeout)
        is_late = START_AFTER_INTERVALS * interval(self.settings) < now - self.handled_at < last
        return is_late and now < max(self.handled_at, accepted_at) + timeout


def is_accepted(response: Response) -> bool:
    """Returns whether the receiver of a heartbeat follows its sender."""
    return isinstance(response, AppendEntriesResponse) and response.success
