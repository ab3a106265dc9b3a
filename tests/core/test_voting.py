"""R2, R3, R4: which candidates get a node's vote."""

import pytest

from pyraft_lite.core import HardState, Settings, State
from pyraft_lite.core.effects import LogMessage
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    Peer,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
)
from tests.core.driver import (
    Node,
    VoteRequest,
    candidate,
    commands,
    follower,
    leader,
    members,
    peer,
    snapshot_of,
    with_disk,
)

VOTES = (RequestVoteRequest, RequestPreVoteRequest)


def vote(term: int = 4, who: str = "B", last_index: int = 3, last_term: int = 3) -> RequestVoteRequest:
    return RequestVoteRequest(term, peer(who), last_index, last_term)


def voter(**more: object) -> Node:
    """A follower in term 3, whose log ends with entry 3 of term 3."""
    return follower("ABC", nonvoters="D", terms=[2, 3], **more)


def with_leader(leader_id: str = "C") -> Node:
    """The same, and it has just heard from its leader."""
    node = voter()
    node.receive(AppendEntriesRequest(3, peer(leader_id)))
    return node


@pytest.mark.parametrize("kind", VOTES)
@pytest.mark.parametrize(
    ("why", "term", "who", "last_index", "last_term"),
    [
        ("older term", 2, "B", 3, 3),
        ("not in the configuration", 4, "X", 3, 3),
        ("nonvoter", 4, "D", 3, 3),
        ("our own request", 4, "A", 3, 3),
        ("older last term", 4, "B", 9, 2),
        ("shorter log of the same last term", 4, "B", 2, 3),
    ],
)
def test_no_vote(kind: type[VoteRequest], why: str, term: int, who: str, last_index: int, last_term: int) -> None:
    assert not voter().ask(kind(term, peer(who), last_index, last_term)).granted


@pytest.mark.parametrize("kind", VOTES)
@pytest.mark.parametrize(
    ("term", "last_index", "last_term"),
    [(4, 3, 3), (4, 4, 3), (4, 1, 4), (9, 3, 3), (3, 3, 3)],
)
def test_a_vote_for_a_log_at_least_as_up_to_date(
    kind: type[VoteRequest], term: int, last_index: int, last_term: int
) -> None:
    assert voter().ask(kind(term, peer("B"), last_index, last_term)).granted


def test_the_reason_of_a_refusal_is_noted() -> None:
    node = voter()
    node.receive(vote(last_index=2))
    assert "our log is more up to date: it ends at 3-3 (term-index), the candidate's at 3-2" in [
        note.fields.get("reason") for note in node.of(LogMessage)
    ]


@pytest.mark.parametrize(
    ("sender", "commit", "removed_at"),
    [(peer("X"), 1, 1), (peer("X"), 0, 0), (peer("B"), 1, 0), (Peer(address="x:1"), 1, 0)],
    ids=["removed", "uncommitted", "a member", "without an id"],
)
def test_only_a_removed_candidate_is_told_so(sender, commit, removed_at):
    node = voter()
    node.ask(AppendEntriesRequest(3, peer("C"), 3, 3, leader_commit=commit))
    assert node.ask(RequestPreVoteRequest(4, sender, 3, 3)).removed_at == removed_at


def test_one_vote_in_a_term() -> None:
    node = voter()
    assert node.ask(vote(who="B")).granted
    assert not node.ask(vote(who="C")).granted
    assert node.ask(vote(who="B")).granted, "the same candidate asks again"
    assert node.ask(vote(5, "C")).granted, "a newer term"


def test_a_vote_from_before_a_restart_counts() -> None:
    node = voter(voted_for="c:1", term=4)
    assert not node.ask(vote(4, "B")).granted
    assert node.ask(vote(4, "C")).granted


@pytest.mark.parametrize("kind", VOTES)
def test_no_vote_while_a_leader_is_live(kind: type[VoteRequest]) -> None:
    node = with_leader()
    assert not node.ask(kind(4, peer("B"), 3, 3)).granted
    assert node.core.term == 3, "not even its term is taken over"


@pytest.mark.parametrize("kind", VOTES)
def test_a_leader_is_live_for_the_least_heartbeat_timeout(kind: type[VoteRequest]) -> None:
    node = with_leader()
    node.tick(after=0.99)
    assert not node.ask(kind(4, peer("B"), 3, 3)).granted
    node.tick(after=0.01)
    assert node.ask(kind(4, peer("B"), 3, 3)).granted


def test_a_newer_term_does_not_end_the_promise_to_a_live_leader() -> None:
    """R16: a late response says nothing about the leader, which may still hold its lease."""
    node = candidate()
    late, _ = node.sent(RequestPreVoteRequest, "C")[0]
    node.receive(AppendEntriesRequest(2, peer("B")))
    node.answer(late, RequestPreVoteResponse(3, False, sender=with_disk("C")))
    assert (node.core.term, node.core.leader) == (3, None)
    assert not node.ask(vote(4, "C")).granted
    node.tick(after=1)
    assert node.ask(vote(4, "C")).granted


def test_a_transfer_overrides_a_live_leader() -> None:
    request = RequestVoteRequest(4, peer("B"), 3, 3, leadership_transfer=True)
    assert with_leader().ask(request).granted


def test_a_transfer_overrides_nothing_else() -> None:
    for who, last_index in (("D", 3), ("X", 3), ("B", 2)):
        request = RequestVoteRequest(4, peer(who), last_index, 3, leadership_transfer=True)
        assert not with_leader().ask(request).granted


@pytest.mark.parametrize("kind", VOTES)
def test_a_leader_gives_no_vote_and_stays(kind: type[VoteRequest]) -> None:
    node = leader()
    assert not node.ask(kind(9, peer("B"), 99, 8)).granted
    assert (node.core.state, node.core.term) == (State.LEADER, 2)


def test_a_leader_gives_way_to_a_transfer() -> None:
    node = leader()
    assert node.ask(RequestVoteRequest(9, peer("B"), 99, 8, leadership_transfer=True)).granted
    assert node.core.state is State.FOLLOWER


def test_a_candidate_votes_for_another_in_a_newer_term() -> None:
    node = candidate()
    assert node.ask(vote(9)).granted
    assert (node.core.state, node.core.term) == (State.FOLLOWER, 9)


def test_a_nonvoters_newer_term_is_adopted_and_its_request_refused() -> None:
    node = voter()
    assert node.ask(vote(7, "D")) == RequestVoteResponse(7, False, sender=peer("A"))
    assert (node.core.term, node.core.voted_for) == (7, "")


def test_a_newer_term_is_adopted_from_a_candidate_with_an_older_log() -> None:
    node = voter()
    assert node.ask(vote(7, last_index=2)) == RequestVoteResponse(7, False, sender=peer("A"))
    assert node.core.term == 7


def test_an_unknown_candidates_term_is_not_adopted() -> None:
    assert voter().ask(vote(7, "X")) == RequestVoteResponse(3, False, sender=peer("A"))


@pytest.mark.parametrize("kind", VOTES)
@pytest.mark.parametrize("who", ["X", "D"])
@pytest.mark.parametrize(("last_index", "last_term"), [(4, 3), (1, 4)])
def test_a_longer_log_may_hold_the_configuration_that_made_the_candidate_a_voter(
    kind: type[VoteRequest], who: str, last_index: int, last_term: int
) -> None:
    """Otherwise, a voter with an older configuration could refuse the only candidate that has the whole log."""
    assert voter().ask(kind(4, peer(who), last_index, last_term)).granted


@pytest.mark.parametrize("kind", VOTES)
def test_an_empty_node_gives_no_vote(kind: type[VoteRequest]) -> None:
    """It may have lost its disk, and with it entries that the candidate lacks."""
    assert not Node(term=0).ask(kind(4, peer("B"), 3, 3)).granted


@pytest.mark.parametrize("kind", VOTES)
def test_the_only_voter_gives_no_vote(kind: type[VoteRequest]) -> None:
    """It elects itself. After a loss of its disk it may have been bootstrapped anew."""
    assert not follower("A").ask(kind(4, peer("B"), 3, 3)).granted


@pytest.mark.parametrize("kind", VOTES)
def test_a_node_that_has_only_a_snapshot_gives_its_vote(kind: type[VoteRequest]) -> None:
    assert Node(snapshot=snapshot_of(3, 3, members("ABC"))).ask(kind(4, peer("B"), 3, 3)).granted


def test_a_candidate_without_an_id_is_identified_by_its_address() -> None:
    assert voter().ask(RequestVoteRequest(4, Peer("", "b:1"), 3, 3)).granted
    assert not voter().ask(RequestVoteRequest(4, Peer("", "d:1"), 3, 3)).granted
    assert not voter().ask(RequestVoteRequest(4, Peer("", "x:1"), 3, 3)).granted


def test_a_candidate_with_an_id_is_identified_at_any_address() -> None:
    node = voter()
    assert node.ask(RequestVoteRequest(4, Peer("B", "elsewhere:1"), 3, 3)).granted
    assert node.core.voted_for == "elsewhere:1", "R4: a vote is known by the address"


def test_the_response_waits_for_one_durable_write_of_term_and_vote() -> None:
    node = voter()
    rpc = node.receive(vote())
    assert [write.hard_state for write in node.unwritten] == [HardState(4, "b:1")]
    assert rpc not in node.answers
    node.durable()
    assert node.response(rpc) == RequestVoteResponse(4, True, sender=peer("A"))


def test_a_refusal_with_a_new_term_waits_for_the_term_to_be_durable() -> None:
    node = voter()
    rpc = node.receive(vote(7, "D"))
    assert rpc not in node.answers
    node.durable()
    assert node.response(rpc) == RequestVoteResponse(7, False, sender=peer("A"))


def test_a_refusal_in_a_durable_term_does_not_wait() -> None:
    node = voter()
    assert node.receive(vote(2)) in node.answers


def test_a_granted_vote_resets_the_election_timer() -> None:
    node = voter()
    node.tick(after=1)
    before = node.deadline
    node.receive(vote())
    assert node.deadline == before + 1


def test_a_refused_vote_does_not_reset_the_election_timer() -> None:
    node = voter()
    node.tick(after=1)
    before = node.deadline
    node.receive(vote(who="D"))
    assert node.deadline == before


@pytest.mark.parametrize("who", ["B", "D", "X"])
def test_answering_a_pre_vote_changes_nothing(who: str) -> None:
    node = voter()
    node.tick(after=1)
    before = node.deadline
    response = node.ask(RequestPreVoteRequest(9, peer(who), 3, 3))
    assert response == RequestPreVoteResponse(3, who == "B", sender=peer("A"))
    assert (node.core.term, node.core.voted_for, node.deadline) == (3, "", before)
    assert node.store.last_index() == 3
    assert node.unwritten == []


def test_a_pre_vote_in_a_term_with_another_vote_is_refused() -> None:
    node = voter()
    node.ask(vote(who="B"))
    assert not node.ask(RequestPreVoteRequest(4, with_disk("C"), 3, 3)).granted
    assert node.ask(RequestPreVoteRequest(5, with_disk("C"), 3, 3)).granted


def test_go_gets_a_pre_vote_in_a_term_with_another_vote_but_no_vote() -> None:
    """R2: hashicorp/raft would learn nothing from a refusal, and would ask for this term forever."""
    node = voter()
    node.ask(vote(who="B"))
    assert node.ask(RequestPreVoteRequest(4, peer("C"), 3, 3)).granted
    assert not node.ask(vote(who="C")).granted


def test_with_lease_reads_a_restarted_node_gives_no_vote_for_a_heartbeat_timeout() -> None:
    node = voter(settings=Settings(lease_reads=True))
    assert not node.ask(vote()).granted
    node.tick(after=1)
    assert node.ask(vote()).granted


@pytest.mark.parametrize("kind", VOTES)
def test_a_refusal_does_not_wait_for_a_write_of_entries(kind: type[VoteRequest]) -> None:
    node = voter()
    node.receive(AppendEntriesRequest(3, peer("C"), 3, 3, commands(4, 3)))
    assert node.unwritten
    assert node.receive(kind(4, peer("B"), 3, 3)) in node.answers


def test_a_voter_that_lags_behind_the_commit_index_elects_an_equal_log() -> None:
    """Only a node that is catching up is stricter (R22). Otherwise, two lagging voters could block each other."""
    node = voter()
    node.ask(AppendEntriesRequest(3, peer("C"), 9, 3, leader_commit=9))
    node.now += Settings().heartbeat_timeout
    assert node.ask(vote()).granted


def test_a_node_that_is_not_in_its_own_configuration_gives_its_vote() -> None:
    """The entry that adds it may be the one that the candidate has, and needs this vote to commit."""
    node = follower("BC", terms=[2, 3])
    assert node.ask(vote(last_index=4)).granted
