"""Bugs of reads."""

from typing import Any

import pytest

from pyraft_lite.core import RawNode
from pyraft_lite.core.effects import ReadReady
from pyraft_lite.core.events import ReadIndex
from pyraft_lite.core.follower import Follower
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.leadership_transfer import Transfer
from pyraft_lite.core.reads import Read, Reads
from tests.sim.mutants.mutant import mutant


@mutant("R16", budget=200, profile="reads")
def a_read_without_the_round(patch: pytest.MonkeyPatch) -> None:
    """A leader answers reads without a round of heartbeats."""

    def add(reads: Reads, event: ReadIndex) -> None:
        leader = reads._leader
        leader.node.emit(ReadReady(event.token, max(leader.node.commit_index, leader.noop_index)))

    patch.setattr(Reads, "add", add)


@mutant("R16")
def a_read_before_the_no_op_commits(patch: pytest.MonkeyPatch) -> None:
    """A new leader reads at its commit index, which may be lower than that of acknowledged writes."""

    def add(reads: Reads, event: ReadIndex) -> None:
        leader = reads._leader
        if event.lease and leader.lease_holds():
            leader.node.emit(ReadReady(event.token, leader.node.commit_index))
            return
        reads.waiting.append(Read(event, leader.node.next_rpc_id(), leader.node.commit_index, leader.node.now))
        reads.check()

    patch.setattr(Reads, "add", add)


@mutant("R16", budget=200, profile="reads")
def earlier_answers_confirm_a_read(patch: pytest.MonkeyPatch) -> None:
    """Responses to requests from before the read count for its round."""

    def add(reads: Reads, event: ReadIndex) -> None:
        leader = reads._leader
        reads.waiting.append(Read(event, 0, max(leader.node.commit_index, leader.noop_index), leader.node.now))
        reads.check()

    patch.setattr(Reads, "add", add)


@mutant("R16", budget=200, profile="reads")
def followers_that_are_not_asked_confirm_a_read(patch: pytest.MonkeyPatch) -> None:
    """A read takes the consent of the slower followers for granted."""
    original = Reads.check

    def check(reads: Reads) -> None:
        for peer in reads._leader.other_voters():
            if reads._fastest and peer.server.id not in reads._fastest and peer.confirmed > 0:
                peer.confirmed = reads.waiting[-1].since
        original(reads)

    patch.setattr(Reads, "check", check)


@mutant("R16", "R14", budget=200, profile="leases")
def the_lease_goes_on_through_a_transfer(patch: pytest.MonkeyPatch) -> None:
    """Reads trust the lease though TimeoutNow was sent, whose election disregards it."""
    patch.setattr(Transfer, "voids_lease", property(lambda transfer: False))


@mutant("R16", "R13", profile="reads")
def the_lease_never_ends(patch: pytest.MonkeyPatch) -> None:
    """The lease never expires."""
    patch.setattr(Leader, "lease_holds", lambda leader: not leader.transfer.voids_lease)


@mutant("R16", budget=5000, profile="leases")
def the_lease_survives_a_restart_of_its_voters(patch: pytest.MonkeyPatch) -> None:
    """A voter that restarts forgets that it has just promised a leader not to vote."""
    original = RawNode.__init__

    def start(node: RawNode, *arguments: Any, **options: Any) -> None:
        original(node, *arguments, **options)
        node.no_votes_until = 0.0

    patch.setattr(RawNode, "__init__", start)


@mutant("R1", "R16", budget=0)
def a_sole_voter_disregards_the_lease(patch: pytest.MonkeyPatch) -> None:
    """The only voter elects itself as soon as it listens, though the leader that has left may still serve reads."""
    original = Follower.start_serving

    def start_serving(follower: Follower) -> None:
        follower.node.no_votes_until = 0.0
        original(follower)

    patch.setattr(Follower, "start_serving", start_serving)


@mutant("R16", "R19", budget=200, profile="leases")
def a_refused_connection_ends_the_lease(patch: pytest.MonkeyPatch) -> None:
    """A follower votes as soon as a connection to its leader is refused, though the leader may be alive."""
    original = Follower.leader_gone

    def leader_gone(follower: Follower, address: str) -> None:
        follower.node.no_votes_until = 0.0
        original(follower, address)

    patch.setattr(Follower, "leader_gone", leader_gone)
