"""Linearizable reads without a log entry (R16, dissertation 6.4)."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pyraft_lite.core.effects import ReadReady
from pyraft_lite.core.errors import RaftError
from pyraft_lite.core.events import Token

if TYPE_CHECKING:
    from pyraft_lite.core.leader import Leader


class Reads:
    """The reads that wait until a quorum has answered a later request, which proves that we still lead."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self.tokens: deque[tuple[int, Token, int]] = deque()  # (first rpc id that confirms it, token, index)

    def add(self, token: Token, *, lease: bool) -> None:
        """Releases the read at once if ``lease`` permits it and the lease holds. Otherwise asks the other voters."""
        leader = self._leader
        # Until our no-op is committed, the commit index may be behind what an earlier leader acknowledged.
        index = max(leader.node.commit_index, leader.noop_index)
        if lease and leader.lease_holds():
            leader.node.reads["lease"] += 1
            leader.node.emit(ReadReady(token, index))
            return
        self.tokens.append((leader.node.next_rpc_id(), token, index))
        self.check()

    def check(self) -> None:
        """Releases the confirmed reads, and sends heartbeats for the others. There must be some."""
        leader = self._leader
        newest = self.tokens[-1][0]
        confirmed = leader.quorum_value(newest, lambda peer: peer.confirmed)
        while self.tokens and self.tokens[0][0] <= confirmed:
            _, token, index = self.tokens.popleft()
            leader.node.reads["quorum"] += 1
            leader.node.emit(ReadReady(token, index))
        leader.replication.confirm_leadership(newest if self.tokens else 0)

    def fail(self, error: RaftError) -> None:
        while self.tokens:
            self._leader.node.fail(self.tokens.popleft()[1], error)
