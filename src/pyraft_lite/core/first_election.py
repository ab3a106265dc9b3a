"""The first election after a recovery, in which a single voter may hold committed entries (R25)."""

from __future__ import annotations

from collections.abc import Container
from math import inf
from typing import TYPE_CHECKING

from pyraft_lite.core.messages import RequestPreVoteRequest
from pyraft_lite.core.recovery import spans_recovery

if TYPE_CHECKING:
    from pyraft_lite.core.raw_node import RawNode

WAIT = 30
"""Election timeouts for which a candidate with a majority of the pre-votes waits for all of them."""

LONGEST_YIELD = 2 * WAIT
"""Election timeouts for which it yields to a better candidate, whose own wait may have just started."""

SILENCE = 5
"""Election timeouts after which a voter no longer counts as a candidate. Candidates try again every two."""


class FirstElection:
    """Delays a candidate, so that the most recent log wins. Every delay ends, whatever the others do."""

    def __init__(self, node: RawNode) -> None:
        self._node = node
        self._waiting_since = inf
        # When each voter with a more recent log first and last asked.
        self._better: dict[str, tuple[float, float]] = {}

    @property
    def is_pending(self) -> bool:
        """True if the log has no entry since a recovery."""
        return spans_recovery(self._node.log.last_term, self._node.term)

    def note(self, request: RequestPreVoteRequest) -> None:
        """Remembers a better candidate. A refusal does not reveal one, since an empty node refuses too."""
        node, voter = self._node, request.sender.id
        is_better = (request.last_term, request.last_index) > (node.log.last_term, node.log.last_index)
        if self.is_pending and is_better and node.configurations.latest.is_voter(voter):
            first, _ = self._better.get(voter, (node.now, node.now))
            self._better[voter] = first, node.now

    def await_voters(self, granted: Container[str]) -> list[str]:
        """Returns the voters for which a candidate with this majority waits. The first call starts that wait."""
        node, timeout = self._node, self._node.settings.election_timeout
        if not self.is_pending:
            return []
        self._waiting_since = min(self._waiting_since, node.now)
        if node.now < self._waiting_since + WAIT * timeout:
            return [voter.id for voter in node.configurations.latest.voters if voter.id not in granted]
        return [
            voter
            for voter, (first, last) in self._better.items()
            if node.now < min(max(first, self._waiting_since) + LONGEST_YIELD * timeout, last + SILENCE * timeout)
        ]
