"""R13, R18: a leader steps down without a quorum, or when its storage fails."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.effects import Fail, LogMessage, RoleChanged, Send, Stopped
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.core.errors import LeadershipLostError, ShutdownError
from pyraft_lite.core.events import (
    LeaderGone,
    Propose,
    ReadIndex,
    RpcResponse,
    SnapshotTaken,
    Stop,
    TransferLeadership,
)
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Peer,
    RequestPreVoteRequest,
    RequestVoteRequest,
    RequestVoteResponse,
    TimeoutNowRequest,
)
from tests.core.driver import Node, candidate, commands, follower, leader, new_leader, peer


def live(node: Node, seconds: float, *alive: str) -> None:
    """Advances the clock while these servers answer all requests."""
    end = node.now + seconds
    while node.core.state is State.LEADER and (deadline := node.core.deadline()) is not None and deadline <= end:
        node.tick_at_deadline()
        node.answer_all(*alive)


@pytest.mark.parametrize(
    ("settings", "timeout"),
    [
        (Settings(), 1),
        (Settings(heartbeat_timeout=0.25), 0.25),
        (replace(Settings(), heartbeat_timeout=0.75), 0.75),
        (Settings(leader_lease_timeout=0.5), 0.5),
    ],
)
def test_a_leader_that_hears_from_no_quorum_steps_down(settings, timeout) -> None:
    node = leader(settings=settings)
    node.propose("x")
    node.step(ReadIndex("read"))
    node.durable()
    began = node.now
    while node.core.state is State.LEADER:
        node.tick_at_deadline()
    assert node.now == began + timeout
    assert node.core.leader is None
    for token in ("x", "read"):
        assert isinstance(node.failure(token), LeadershipLostError)


def test_one_answering_voter_of_three_is_enough() -> None:
    node = leader()
    live(node, 5, "B")
    assert node.core.state is State.LEADER


def test_one_answering_voter_of_five_is_not_enough() -> None:
    node = leader("ABCDE")
    live(node, 5, "B")
    assert node.core.state is State.FOLLOWER


def test_nonvoters_do_not_keep_a_leader_in_office() -> None:
    node = leader("AB", nonvoters="CD")
    live(node, 5, "C", "D")
    assert node.core.state is State.FOLLOWER


def test_an_only_voter_needs_nobody() -> None:
    node = leader("A", nonvoters="B")
    live(node, 5)
    assert node.core.state is State.LEADER


def test_an_answer_counts_from_when_it_arrived() -> None:
    node = leader()
    node.tick(after=0.2)
    (send,) = node.heartbeats("B")
    arrived_at = node.now = node.now + 0.25
    node.answer(send)
    while node.core.state is State.LEADER:
        node.tick_at_deadline()
    assert node.now == arrived_at + 1


def test_even_a_rejection_shows_that_the_lease_holds() -> None:
    node = new_leader()
    node.durable()
    for _ in range(20):
        node.tick(after=0.1)
        for send, _ in node.sent(AppendEntriesRequest, "B"):
            node.answer(send, AppendEntriesResponse(2, 0, False, no_retry_backoff=True))
            break
    assert node.core.state is State.LEADER


def test_a_leader_whose_storage_stalls_for_an_election_timeout_steps_down() -> None:
    node = leader()
    began = node.now
    node.propose("x")
    while node.core.state is State.LEADER:
        node.answer_all()
        node.tick_at_deadline()
    assert node.now == began + 1
    assert node.of(LogMessage)[0].message == "storage has not finished a write for an election timeout, stepping down"


def test_the_oldest_write_that_is_not_finished_counts() -> None:
    node = leader()
    node.propose("x")
    live(node, 0.6, "B", "C")
    began = node.now
    node.propose("y")
    node.durable(1)
    while node.core.state is State.LEADER:
        node.answer_all()
        node.tick_at_deadline()
    assert node.now == began + 1


def election_without_own_vote(*answers: RequestVoteResponse) -> Node:
    """Returns a candidate that has got these answers from B and C, and whose own vote is not durable."""
    node = candidate()
    for send, _ in node.sent(RequestPreVoteRequest):
        node.answer(send)
    for (send, _), answer in zip(node.sent(RequestVoteRequest), answers, strict=True):
        node.answer(send, answer)
    return node


def test_a_candidate_whose_storage_stalls_leaves_the_next_election_to_the_others() -> None:
    node = election_without_own_vote(RequestVoteResponse(2, True, peer("B")), RequestVoteResponse(2, True, peer("C")))
    logged = []
    for _ in range(10):
        node.tick_at_deadline()
        logged += [each.message for each in node.of(LogMessage)]
    assert not node.sent(RequestPreVoteRequest)
    assert logged == ["cannot win the election"]
    node.durable()
    assert (node.core.state, node.core.term) == (State.LEADER, 2), "no other node has taken over"


def test_a_candidate_repeats_a_split_vote_although_its_storage_is_still_busy() -> None:
    node = election_without_own_vote(RequestVoteResponse(2, False, peer("B")), RequestVoteResponse(2, False, peer("C")))
    node.tick_at_deadline()
    assert node.sent(RequestPreVoteRequest)


def test_a_candidate_whose_storage_stalls_repeats_its_pre_vote() -> None:
    node = follower()
    node.receive(AppendEntriesRequest(1, peer("B"), 1, 1, commands(2, 1)))
    node.tick_at_deadline()
    node.tick_at_deadline()
    assert len(node.of(Send)) == 2


def test_a_follower_waits_for_slow_storage() -> None:
    node = follower()
    node.receive(AppendEntriesRequest(1, peer("B"), 1, 1, commands(2, 1)))
    node.tick(after=1.2)
    assert node.core.state is State.FOLLOWER


@pytest.mark.parametrize("make", [follower, candidate, leader])
def test_storage_that_fails_stops_the_node(make: Callable[[], Node]) -> None:
    node = make()
    node.step(Stop("disk on fire"))
    assert node.effects[-1] == Stopped("disk on fire")
    assert node.of(RoleChanged) == [RoleChanged(State.SHUTDOWN, node.core.term, Peer())]
    assert node.core.deadline() is None


def test_a_log_that_cannot_be_read_stops_the_node() -> None:
    node = leader(terms=[1] * 5)
    del node.store.log[3]
    node.propose("x")
    node.durable()
    send = node.appends("B")[0][0]
    node.answer(send, AppendEntriesResponse(2, 2, False, no_retry_backoff=True))
    assert node.of(Stopped) == [Stopped("no entry 3")]
    assert isinstance(node.failure("x"), LeadershipLostError)


@pytest.mark.parametrize("request_", [RequestVoteRequest(7, peer("B"), 9, 9), TimeoutNowRequest(peer("B"), 1)])
def test_a_request_that_finds_the_log_unreadable_is_refused_once(
    request_: RequestVoteRequest | TimeoutNowRequest,
) -> None:
    node = follower(terms=[1] * 5)
    del node.store.log[6]
    rpc = node.receive(request_)
    assert node.effects[-1] == node.of(Stopped)[0]
    assert isinstance(node.refused(rpc), ShutdownError)
    assert node.waiting_rpcs == set()


def test_a_follower_that_lost_an_entry_stops_and_never_takes_it_for_compacted() -> None:
    node = follower(terms=[1] * 5)
    del node.store.log[3]
    rpc = node.receive(AppendEntriesRequest(7, peer("B"), 3, 6))
    assert node.of(Stopped) == [Stopped("entry 3 is missing in the log, which holds 1..6")]
    assert isinstance(node.refused(rpc), ShutdownError)


def test_a_leader_that_lost_an_entry_stops_and_sends_no_snapshot_in_its_place() -> None:
    node = new_leader(terms=[1] * 5)
    del node.store.log[3]
    node.answer(node.appends("B")[0][0], AppendEntriesResponse(2, 3, False, no_retry_backoff=True))
    assert node.of(Stopped) == [Stopped("entry 3 is missing in the log, which holds 1..7")]


def test_a_configuration_in_the_log_that_cannot_be_read_stops_nothing_but_is_refused() -> None:
    node = follower()
    bad = Entry(2, 1, EntryType.CONFIGURATION, b"")
    assert "no valid configuration" in node.refusal(AppendEntriesRequest(1, peer("B"), 1, 1, (bad,)))
    assert not node.stopped


def test_a_stopped_node_refuses_requests_and_fails_operations() -> None:
    node = leader()
    node.step(Stop())
    assert node.effects[-1] == Stopped()
    assert node.refusal(RequestVoteRequest(9, peer("B"), 9, 9)) == "raft is already shutdown"
    node.propose("x")
    for event in (ReadIndex("read"), TransferLeadership("transfer")):
        node.step(event)
    assert {type(node.failure(token)) for token in ("x", "read", "transfer")} == {ShutdownError}


def test_a_stopped_node_takes_no_notice_of_anything_else() -> None:
    node = leader(settings=Settings(trailing_logs=0))
    node.propose("x")
    snapshot = node.core.snapshot_point(2)
    (send, _), *_ = node.appends("B")
    node.step(Stop())
    node.durable()
    for event in (
        RpcResponse(send.rpc_id, AppendEntriesResponse(99, 3, True)),
        LeaderGone("b:1"),
        Stop(),
        Stop("again"),
        SnapshotTaken(snapshot),
        Propose(()),
    ):
        assert node.step(event) == []
    assert node.tick() == []
    assert node.core.term == 2


def test_nothing_is_promised_by_a_node_that_stopped_before_the_write_was_durable() -> None:
    node = follower()
    rpc = node.receive(RequestVoteRequest(5, peer("B"), 9, 9))
    node.step(Stop())
    node.durable()
    assert isinstance(node.answers[rpc], ShutdownError)
    assert node.of(Fail) == []
