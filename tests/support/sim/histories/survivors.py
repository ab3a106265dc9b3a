"""Which entries the first leader after a recovery must keep (R25)."""

from math import inf

from pyraft_lite.core import first_election
from pyraft_lite.core.effects import Send
from pyraft_lite.core.events import Receive
from pyraft_lite.core.messages import RequestPreVoteRequest, RequestVoteRequest

SHORTEST_WAIT = 0.9 * first_election.WAIT
"""Leaves a margin for clocks that run fast."""


class Survivors:
    """Follows the survivors from a recovery to its first commit.

    Attributes:
        last_held: The last committed index that any survivor holds.
    """

    def __init__(self, clock, last_held, punctual, *, may_miss):
        """``punctual`` has that index for each voter that starts at once, by name."""
        self.last_held = last_held
        self._clock = clock
        self._punctual = punctual
        self._may_miss = may_miss
        self._wait_ends = clock.now + SHORTEST_WAIT
        self._last_asked = {}  # By receiver and candidate.

    @property
    def must_keep(self):
        """The last index that no limit excuses by now."""
        if self._clock.now < self._wait_ends and not self._may_miss:
            return self.last_held
        return max(self._punctual.values(), default=0)

    def on_step(self, step):
        match step.event:
            case Receive(request=RequestPreVoteRequest() as request):
                self._last_asked[step.node.name, request.sender.id] = self._clock.now
        starts_election = any(isinstance(send.request, RequestVoteRequest) for send in step.effects_of(Send))
        if starts_election and _has_waited(step.node):
            self._give_up_on_silent_voters(step.node)

    def _give_up_on_silent_voters(self, candidate):
        """A voter that has campaigned, but is down or cut off when the wait ends, counts as late."""
        for voter in [*self._punctual]:
            last_asked = self._last_asked.get((candidate.name, voter), inf)
            if self._clock.now >= last_asked + first_election.SILENCE:
                del self._punctual[voter]


def _has_waited(candidate):
    """The wait counts from the candidate's first majority, which may come long after the recovery."""
    first_majority = candidate.core.first_election._waiting_since
    return candidate.local_time() >= first_majority + SHORTEST_WAIT
