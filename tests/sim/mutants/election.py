"""Bugs of elections."""

from dataclasses import replace
from typing import Any

import pytest

from pyraft_lite.core import RawNode, raw_node, voting
from pyraft_lite.core.candidate import Candidate
from pyraft_lite.core.effects import Effect, HardState, Respond, StoreWrite
from pyraft_lite.core.follower import Follower
from tests.sim.mutants.mutant import mutant


@mutant("R2")
def vote_without_the_log_check(patch: pytest.MonkeyPatch) -> None:
    """A node votes for the first candidate, even if the candidate's log is older."""
    patch.setattr(voting, "_older_log_refusal", lambda node, request: "")


@mutant("R2", budget=400)
def log_check_by_index_alone(patch: pytest.MonkeyPatch) -> None:
    """The longer log wins, whatever its last term."""

    def refusal(node: RawNode, request: Any) -> str:
        return "" if request.last_index >= node.log.last_index else "shorter"

    patch.setattr(voting, "_older_log_refusal", refusal)


@mutant("R2", "R3")
def two_votes_in_a_term(patch: pytest.MonkeyPatch) -> None:
    """A vote in the current term is given again to another candidate."""
    patch.setattr(voting, "_term_refusal", lambda node, request: "old" if request.term < node.term else "")


@mutant("R3")
def vote_is_not_stored(patch: pytest.MonkeyPatch) -> None:
    """The vote is not stored, so a restarted node may vote again."""
    original = RawNode.set_hard_state

    def set_hard_state(node: RawNode, term: int, voted_for: str = "") -> None:
        original(node, term, voted_for)
        draft = node._draft
        assert draft is not None
        draft.hard_state = HardState(term)

    patch.setattr(RawNode, "set_hard_state", set_hard_state)


@mutant("R4")
def vote_is_stored_as_an_id(patch: pytest.MonkeyPatch) -> None:
    """The vote holds the candidate's id. After a restart, it is compared with addresses."""
    original = RawNode.set_hard_state

    def set_hard_state(node: RawNode, term: int, voted_for: str = "") -> None:
        candidate = node.configurations.latest.at_address(voted_for.partition(" ")[0])
        original(node, term, candidate.id if candidate else voted_for)

    patch.setattr(RawNode, "set_hard_state", set_hard_state)


@mutant("R3")
def vote_leaves_before_it_is_durable(patch: pytest.MonkeyPatch) -> None:
    """The answer to a request for a vote does not wait for the disk."""
    original = RawNode.respond

    def respond(node: RawNode, rpc: Any, response: Any, *, after_log: bool = True) -> None:
        if after_log:
            original(node, rpc, response)
        else:
            node.emit(Respond(rpc, response))

    patch.setattr(RawNode, "respond", respond)


@mutant("R3")
def term_and_vote_apart(patch: pytest.MonkeyPatch) -> None:
    """Term and vote are written one after the other, and the answer waits for the term alone."""
    original = RawNode._take_effects

    def take_effects(node: RawNode) -> list[Effect]:
        outcome = original(node)
        if outcome and isinstance(outcome[0], StoreWrite) and outcome[0].hard_state and outcome[0].hard_state.voted_for:
            write = outcome[0]
            node._seq += 1
            node._unfinished.append((node._seq, node.now))
            outcome[0:1] = [replace(write, hard_state=HardState(node.term)), StoreWrite(node._seq, write.hard_state)]
        return outcome

    patch.setattr(RawNode, "_take_effects", take_effects)


@mutant("R3")
def own_vote_counts_before_it_is_durable(patch: pytest.MonkeyPatch) -> None:
    """A candidate wins with a vote for itself that a crash may take back."""
    original = Candidate._request_votes

    def request_votes(candidate: Candidate) -> None:
        original(candidate)
        candidate._granted.add(candidate.node.me.id)

    patch.setattr(Candidate, "_request_votes", request_votes)


@mutant("R1", budget=200)
def pre_votes_count_as_votes(patch: pytest.MonkeyPatch) -> None:
    """A candidate counts pre-votes as votes."""
    original = Candidate._request_votes

    def request_votes(candidate: Candidate) -> None:
        granted = candidate._granted - {candidate.node.me.id}
        original(candidate)
        candidate._granted |= granted

    patch.setattr(Candidate, "_request_votes", request_votes)


@mutant("R1", "R2")
def a_pre_vote_raises_the_term(patch: pytest.MonkeyPatch) -> None:
    """A node that receives a pre-vote request adopts the candidate's term and forgets its leader."""
    original = voting.handle_pre_vote

    def handle(node: RawNode, rpc: Any, request: Any, **options: Any) -> None:
        original(node, rpc, request, **options)
        if request.term > node.term:
            node.become_follower(request.term)

    patch.setattr(raw_node, "handle_pre_vote", handle)


@mutant("R1", "R2")
def a_pre_vote_puts_off_the_election(patch: pytest.MonkeyPatch) -> None:
    """A pre-vote request resets the election timer, so a candidate that cannot win keeps others from trying."""
    original = voting.handle_pre_vote

    def handle(node: RawNode, rpc: Any, request: Any, **options: Any) -> None:
        original(node, rpc, request, **options)
        if isinstance(node.role, Follower):
            node.role.reset_election_timeout()

    patch.setattr(raw_node, "handle_pre_vote", handle)


@mutant("R2", "R10", budget=1500, profile="membership")
def a_stale_configuration_refuses_the_only_possible_leader(patch: pytest.MonkeyPatch) -> None:
    """A candidate that is not in our configuration is refused, though its longer log may say that it is a voter."""
    patch.setattr(voting, "_may_lack_configuration", lambda node, request: False)


@mutant("R12", budget=200, profile="removals")
def who_is_removed_never_stands(patch: pytest.MonkeyPatch) -> None:
    """A server starts no election once its removal is in the log, though only this server may be able to win."""
    patch.setattr(Follower, "_may_campaign", lambda role: role.node.configurations.latest.is_voter(role.node.me.id))
