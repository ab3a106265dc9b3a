"""R10, R11, R12: membership changes on the leader."""

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.configuration import Change, ChangeCommand, Configuration, Server, Suffrage
from pyraft_lite.core.effects import CloseStream, Complete, Send, SendSnapshot, Stopped
from pyraft_lite.core.entry import EntryType
from pyraft_lite.core.errors import CatchUpError, LeadershipLostError, NotLeaderError, ShutdownError
from pyraft_lite.core.events import ChangeMembership, SnapshotTaken
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Peer,
    RequestVoteRequest,
    TimeoutNowRequest,
)
from tests.core.driver import Node, elect, follower, leader, members, new_leader, peer, server, with_disk

ADD_VOTER, ADD_NONVOTER = ChangeCommand.ADD_VOTER, ChangeCommand.ADD_NONVOTER
DEMOTE, REMOVE = ChangeCommand.DEMOTE_VOTER, ChangeCommand.REMOVE_SERVER


def change(
    node: Node, command: ChangeCommand, who: str, token: str = "change", *, address: str = "", previous: int = 0
) -> None:
    address = address or peer(who).address
    node.step(ChangeMembership(token, Change(command, who, address, previous)))


def leader_role(node: Node) -> Leader:
    assert isinstance(node.core.role, Leader)
    return node.core.role


def latest(node: Node) -> Configuration:
    return node.core.configurations.latest


def pass_time(node: Node, seconds: float, *alive: str) -> None:
    """Advances the clock tick by tick. These servers answer all requests; requests to others are lost."""
    end = node.now + seconds
    while (deadline := node.core.deadline()) is not None and deadline <= end:
        node.tick_at_deadline()
        node.durable()
        node.answer_all(*alive)
        for send in list(node.unanswered.values()):
            node.fail(send)
    node.tick(after=end - node.now)


# -- changes ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("command", "who", "result"),
    [
        (ADD_NONVOTER, "E", members("ABC", "DE")),
        (ADD_NONVOTER, "B", members("ABC", "D")),
        (ADD_VOTER, "B", members("ABC", "D")),
        (DEMOTE, "C", Configuration((*members("AB"), server("C", Suffrage.NONVOTER), *members("", "D")))),
        (REMOVE, "B", members("AC", "D")),
        (REMOVE, "D", members("ABC")),
    ],
)
def test_a_change_takes_effect_when_appended_and_is_done_when_committed(
    command: ChangeCommand, who: str, result: Configuration
) -> None:
    node = leader("ABC", nonvoters="D")
    change(node, command, who)
    assert latest(node) == result
    assert node.outcomes == {}
    assert [entry.type for entry in node.unwritten[0].entries] == [EntryType.CONFIGURATION]
    node.settle()
    assert node.outcomes == {"change": Complete("change", 3)}


def test_a_voter_receives_entries_at_its_new_address() -> None:
    node = leader()
    change(node, ADD_VOTER, "B", address="new:1")
    assert latest(node).get("B") == Server("B", "new:1")
    assert CloseStream(server("B")) in node.effects
    assert {send.to.address for send in node.unanswered.values()} == {"new:1", "c:1"}


def test_an_address_change_keeps_the_lease_as_short_as_it_was() -> None:
    node = leader(settings=Settings(lease_reads=True))
    node.tick(after=0.4)
    end = leader_role(node)._quorum_deadline()
    change(node, ADD_VOTER, "B", address="new:1")
    assert leader_role(node)._quorum_deadline() == end


@pytest.mark.parametrize("command", [DEMOTE, REMOVE])
def test_a_change_of_an_unknown_server_completes_at_once(command: ChangeCommand) -> None:
    node = leader()
    change(node, command, "X")
    assert node.outcomes == {"change": Complete("change", 1)}


@pytest.mark.parametrize(
    ("command", "who", "address", "error"),
    [
        (DEMOTE, "A", "", "need at least one voter"),
        (REMOVE, "A", "", "need at least one voter"),
        (ADD_NONVOTER, "C", "b:1", "found duplicate address in configuration: b:1"),
        (ADD_VOTER, "C", "b:1", "found duplicate address in configuration: b:1"),
    ],
)
def test_a_change_to_an_impossible_configuration_fails(
    command: ChangeCommand, who: str, address: str, error: str
) -> None:
    node = leader("A", nonvoters="B")
    change(node, command, who, address=address)
    assert error in node.error("change")
    assert latest(node) == members("A", "B")


def test_a_change_with_an_outdated_previous_index_fails() -> None:
    node = leader()
    change(node, REMOVE, "B", "stale", previous=7)
    assert node.error("stale") == "configuration changed since 7 (latest is 1)"
    change(node, REMOVE, "B", "good", previous=1)
    node.settle()
    assert node.outcomes["good"] == Complete("good", 3)


def test_changes_are_made_one_after_the_other() -> None:
    node = leader()
    change(node, ADD_NONVOTER, "D", "first")
    change(node, ADD_NONVOTER, "E", "second", previous=1)
    change(node, ADD_NONVOTER, "F", "third", previous=3)
    assert latest(node) == members("ABC", "D")
    node.durable()
    node.answer_all("B")
    assert node.outcomes["first"] == Complete("first", 3)
    assert node.error("second") == "configuration changed since 1 (latest is 3)"
    assert latest(node) == members("ABC", "DF")


def test_no_change_before_the_leader_has_committed_in_its_term() -> None:
    node = new_leader()
    change(node, REMOVE, "C")
    assert latest(node) == members("ABC")
    node.settle()
    assert latest(node) == members("AB")
    assert node.outcomes["change"] == Complete("change", 3)


def test_no_change_before_that_commit_even_if_all_have_answered_and_the_configuration_is_committed() -> None:
    node = follower()
    node.ask(AppendEntriesRequest(1, peer("B"), 1, 1, leader_commit=1))
    elect(node)
    for name in "BC":
        node.answer(node.heartbeats(name)[0])
    change(node, REMOVE, "C")
    assert (latest(node), node.outcomes) == (members("ABC"), {})


def test_a_new_leader_does_not_take_a_voter_for_dead_that_has_yet_to_answer() -> None:
    node = new_leader()
    node.durable()
    node.answer_all("B")
    change(node, REMOVE, "B")
    assert node.outcomes == {}
    pass_time(node, 0.2, "B", "C")
    assert node.outcomes["change"] == Complete("change", 3)


@pytest.mark.parametrize(
    "request_",
    [Change(REMOVE, "B"), Change(DEMOTE, "B"), Change(ADD_VOTER, "B", "new:1", has_data=False)],
    ids=["removal", "demotion", "move without data"],
)
def test_no_change_takes_a_vote_that_the_quorum_needs(request_: Change) -> None:
    node = leader()
    pass_time(node, 2, "B")
    node.step(ChangeMembership("change", request_))
    assert "no quorum of the remaining voters" in node.error("change")
    assert latest(node) == members("ABC")


def test_an_only_voter_adds_a_second_one() -> None:
    node = leader("A")
    change(node, ADD_VOTER, "B")
    node.settle()
    assert latest(node) == members("AB")


@pytest.mark.parametrize(
    ("address", "has_data", "suffrage", "is_learner"),
    [
        ("b:1", True, Suffrage.VOTER, False),
        ("b:1", False, Suffrage.VOTER, True),
        ("new:1", True, Suffrage.VOTER, False),
        ("new:1", False, Suffrage.STAGING, False),
    ],
)
def test_only_a_new_disk_at_the_address_of_a_voter_catches_up_first(address, has_data, suffrage, is_learner) -> None:
    node = leader()
    node.propose("x")
    node.step(ChangeMembership("change", Change(ADD_VOTER, "B", address, has_data=has_data)))
    assert latest(node).get("B") == Server("B", address, suffrage)
    assert (leader_role(node).membership.learner is not None) == is_learner


def test_a_quorum_is_of_the_new_configuration() -> None:
    node = leader("AB")
    change(node, REMOVE, "B")
    node.durable()
    assert node.outcomes["change"] == Complete("change", 3)


@pytest.mark.parametrize("command", [ADD_VOTER, REMOVE])
def test_only_a_leader_changes_the_membership(command: ChangeCommand) -> None:
    node = follower()
    change(node, command, "D")
    assert isinstance(node.failure("change"), NotLeaderError)


@pytest.mark.parametrize("removed", "AC")
def test_the_commit_of_an_earlier_entry_does_not_complete_a_change(removed: str) -> None:
    node = leader()
    node.propose("x")
    change(node, REMOVE, removed)
    node.durable()
    for name in "BC":
        node.answer(node.appends(name)[0][0])
    assert (node.outcomes, node.leads()) == ({"x": 3}, True)


def test_the_commit_index_does_not_go_back_with_a_quorum_that_lags() -> None:
    node = leader()
    node.propose("x")
    node.durable()
    node.answer_all("B")
    change(node, REMOVE, "B")
    node.durable()
    assert node.core.commit_index == 3


def test_all_changes_fail_when_leadership_is_lost() -> None:
    node = leader()
    change(node, ADD_NONVOTER, "D", "under way")
    change(node, REMOVE, "D", "waiting")
    node.receive(AppendEntriesRequest(9, peer("B")))
    assert isinstance(node.failure("under way"), LeadershipLostError)
    assert isinstance(node.failure("waiting"), LeadershipLostError)
    change(node, REMOVE, "D", "late")
    assert isinstance(node.failure("late"), NotLeaderError)


def test_a_stopped_node_changes_nothing() -> None:
    node = leader("AB")
    change(node, REMOVE, "A", "mine")
    node.settle()
    change(node, REMOVE, "B", "late")
    assert isinstance(node.failure("late"), ShutdownError)


# -- learners --------------------------------------------------------------------------------------------------------


def test_a_new_voter_is_caught_up_before_it_is_in_the_configuration() -> None:
    node = leader(terms=[1] * 5)
    change(node, ADD_VOTER, "D")
    assert latest(node) == members("ABC")
    send = node.appends("D")[0][0]
    node.answer(send, AppendEntriesResponse(2, 0, False, no_retry_backoff=True))
    node.answer_all("D")
    assert latest(node) == members("ABCD")
    node.settle()
    assert node.outcomes["change"] == Complete("change", 8)


def test_a_nonvoter_that_is_up_to_date_becomes_a_voter_at_once() -> None:
    node = leader("ABC", nonvoters="D")
    change(node, ADD_VOTER, "D")
    assert latest(node) == members("ABCD")


def test_a_learner_does_not_count() -> None:
    node = leader("AB")
    change(node, ADD_VOTER, "C")
    node.propose("x")
    node.durable()
    assert node.core.commit_index == 2
    node.answer_all("B")
    assert node.core.commit_index == 3


def test_a_learner_that_needs_longer_than_an_election_timeout_has_another_round() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    pass_the_round(node)
    assert latest(node) == members("ABC"), "there is more by now"
    node.answer_all("D")
    assert latest(node) == members("ABCD"), "the second round was short"


def test_a_learner_that_is_fast_enough_is_promoted_although_the_log_keeps_growing() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    node.propose("x")
    node.answer(node.appends("D")[0][0])
    assert latest(node) == members("ABCD")


def pass_the_round(node: Node) -> None:
    """Has D answer after more than an election timeout, while more is proposed."""
    pending = [send for send, _ in node.appends("D")]
    for _ in range(11):
        for send in node.heartbeats("D"):
            node.answer(send)
        node.durable()
        node.answer_all("B", "C")
        node.tick(after=0.1)
    node.propose(f"at {node.now}")
    for send in pending:
        node.answer(send)


def test_a_learner_that_is_never_fast_enough_is_given_up_after_ten_rounds() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    rounds = 0
    while "change" not in node.outcomes:
        pass_the_round(node)
        rounds += 1
    assert rounds == 10
    assert "D at d:1: not caught up after 10 rounds; the configuration is unchanged" in node.error("change")
    assert latest(node) == members("ABC")
    assert "D" not in leader_role(node).replication.peers


def test_a_learner_with_all_of_our_log_needs_no_further_round() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    (send, _), *_ = node.appends("D")
    for _ in range(11):
        for heartbeat in node.heartbeats("D"):
            node.answer(heartbeat)
        node.answer_all("B", "C")
        node.tick(after=0.1)
    node.answer(send)
    assert latest(node) == members("ABCD")


def test_a_learner_without_progress_is_given_up_after_ten_election_timeouts() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    began = node.now
    while "change" not in node.outcomes:
        for send in node.heartbeats("D"):
            node.answer(send)
        for send, _ in node.appends("D"):
            node.fail(send, "disk full")
        node.answer_all("B", "C")
        node.tick_at_deadline()
    assert "no progress after index 0: disk full" in node.error("change")
    assert 10 <= node.now - began < 10.3


def test_a_voter_keeps_its_old_disk_if_the_quorum_is_lost_while_the_new_one_catches_up() -> None:
    node = leader()
    node.propose("x")
    node.step(ChangeMembership("change", Change(ADD_VOTER, "B", "b:1", has_data=False)))
    leader_role(node).replication.peers["C"].is_stalled = True
    node.answer_all("B")
    assert "no quorum of the other voters" in node.error("change")
    assert latest(node) == members("ABC")


def test_a_nonvoter_that_cannot_be_promoted_stays_a_nonvoter() -> None:
    node = leader("ABC", nonvoters="D")
    node.propose("x")
    node.durable()
    node.answer_all("B", "C")
    change(node, ADD_VOTER, "D")
    pass_time(node, 10.5, "B", "C")
    assert isinstance(node.failure("change"), CatchUpError)
    assert latest(node) == members("ABC", "D")
    assert "D" in leader_role(node).replication.peers


def test_the_next_change_begins_when_a_learner_is_given_up() -> None:
    node = leader()
    change(node, ADD_VOTER, "D", "first")
    change(node, REMOVE, "C", "second")
    pass_time(node, 10.5, "B", "C")
    assert isinstance(node.failure("first"), CatchUpError)
    assert latest(node) == members("AB")


def test_the_removal_of_a_learner_cancels_its_addition() -> None:
    node = leader()
    change(node, ADD_VOTER, "D", "add")
    change(node, ADD_VOTER, "E", "add E")
    change(node, REMOVE, "E", "remove E")
    assert node.outcomes == {}
    change(node, REMOVE, "D", "remove")
    assert "cannot add voter D at d:1: it is being removed" in node.error("add")
    assert "cannot add voter E at e:1: it is being removed" in node.error("add E")
    assert {token for token, end in node.outcomes.items() if isinstance(end, Complete)} == {"remove E", "remove"}
    assert latest(node) == members("ABC")


def add_by_snapshot(node: Node, *, is_go: bool = True) -> SendSnapshot:
    """Begins to add D, which needs a snapshot. Returns the transfer."""
    node.propose("x")
    node.settle()
    node.step(SnapshotTaken(node.core.snapshot_point(3)))
    change(node, ADD_VOTER, "D")
    (send, _), *_ = node.appends("D")
    sender = Peer() if is_go else with_disk("D")
    node.answer(send, AppendEntriesResponse(2, 0, False, no_retry_backoff=True, sender=sender))
    return snapshots(node)[0]


def snapshots(node: Node) -> list[SendSnapshot]:
    return [send for send in node.unanswered.values() if isinstance(send, SendSnapshot)]


def test_a_learner_that_fails_to_install_snapshots_is_given_up() -> None:
    """R11: until then, no other change can begin."""
    node = leader(settings=Settings(trailing_logs=0))
    add_by_snapshot(node)
    change(node, REMOVE, "C", "next")
    failures = 0
    while "change" not in node.outcomes:
        for snapshot in snapshots(node):
            node.fail(snapshot, "no space left on device")
            failures += 1
        node.durable()
        for send in list(node.unanswered.values()):
            node.answer(send)
        node.tick_at_deadline()
    assert failures == 5
    assert "no progress after index 0: no space left on device" in node.error("change")
    assert latest(node) == members("AB")


@pytest.mark.parametrize("is_go", [True, False])
def test_a_learner_that_is_sent_a_snapshot_is_given_the_time_it_needs(is_go: bool) -> None:
    node = leader(settings=Settings(trailing_logs=0))
    snapshot = add_by_snapshot(node, is_go=is_go)
    for _ in range(150):
        node.answer_all("B", "C")
        node.tick(after=0.1)
    assert "change" not in node.outcomes
    node.answer(snapshot)
    node.answer_all("D")
    node.settle()
    assert latest(node) == Configuration((*members("ABC"), Server("D", "d:1", disk_id="" if is_go else "D")))


def test_a_learner_is_forgotten_when_leadership_is_lost() -> None:
    node = leader()
    change(node, ADD_VOTER, "D")
    node.receive(AppendEntriesRequest(9, peer("B")))
    assert isinstance(node.failure("change"), LeadershipLostError)
    assert CloseStream(server("D", Suffrage.NONVOTER)) in node.effects


# -- removal ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("answers", [True, False])
def test_a_removed_server_is_informed_once(answers: bool) -> None:
    node = leader()
    change(node, REMOVE, "C")
    (send, request), *_ = node.appends("C")
    assert request.entries[-1].type is EntryType.CONFIGURATION
    if answers:
        node.answer(send)
    else:
        node.fail(send)
    node.durable()
    node.answer_all("B")
    *_, (_, request) = node.appends("C")
    assert request.leader_commit == 3
    assert request.prev_index + len(request.entries) == 3
    assert node.of(CloseStream) == [CloseStream(server("C"))]
    assert "C" not in leader_role(node).replication.peers


def test_a_server_that_is_removed_and_added_again_is_caught_up() -> None:
    node = leader()
    change(node, REMOVE, "C", "remove")
    change(node, ADD_VOTER, "C", "add")
    node.propose("x")
    node.durable()
    node.answer_all("B")
    assert node.outcomes["remove"] == Complete("remove", 3)
    node.answer(node.appends("C")[0][0])
    node.settle()
    assert latest(node) == members("ABC")
    assert isinstance(node.outcomes["add"], Complete)


def test_a_leader_that_is_removed_leads_until_that_is_committed_and_does_not_count_itself() -> None:
    node = leader()
    change(node, REMOVE, "A")
    node.propose("x")
    node.durable()
    node.answer_all("B")
    assert node.core.state is State.LEADER
    assert node.outcomes == {}


@pytest.mark.parametrize("successor", "BC")
def test_a_removed_leader_hands_over_to_the_chosen_successor(successor):
    node = leader()
    node.step(ChangeMembership("change", Change(REMOVE, "A"), successor))
    node.durable()
    node.answer_all("B")
    node.answer(node.appends("C")[0][0])
    assert [send.to.id for send in node.of(Send) if isinstance(send.request, TimeoutNowRequest)] == [successor]


def test_a_removed_leader_hands_over_to_the_most_up_to_date_voter_and_shuts_down() -> None:
    node = leader()
    change(node, REMOVE, "A")
    node.durable()
    node.answer_all("B")
    node.answer(node.appends("C")[0][0])
    assert node.outcomes == {"change": Complete("change", 3)}
    (handover,) = [send for send in node.of(Send) if isinstance(send.request, TimeoutNowRequest)]
    assert handover.to in members("BC")
    assert node.effects[-1] == Stopped()
    assert node.stopped


def test_changes_queued_behind_the_leaders_removal_fail() -> None:
    node = leader()
    change(node, REMOVE, "A", "mine")
    change(node, REMOVE, "B", "next")
    node.propose("x")
    for other in "BC":
        node.answer(node.appends(other)[0][0])
    assert isinstance(node.failure("next"), LeadershipLostError)
    assert isinstance(node.failure("x"), LeadershipLostError)


def test_a_demoted_leader_becomes_a_follower() -> None:
    node = leader()
    change(node, DEMOTE, "A")
    node.durable()
    for other in "BC":
        node.answer(node.appends(other)[0][0])
    assert (node.core.state, node.outcomes["change"]) == (State.FOLLOWER, Complete("change", 3))


def test_a_removed_leader_without_shutdown_on_remove_follows_and_never_campaigns() -> None:
    node = leader(settings=Settings(shutdown_on_remove=False))
    change(node, REMOVE, "A")
    for other in "BC":
        node.answer(node.appends(other)[0][0])
    assert node.core.state is State.FOLLOWER
    node.durable()
    node.tick_at_deadline()
    assert node.core.state is State.FOLLOWER


def test_a_removed_leader_without_a_live_successor_shuts_down() -> None:
    node = leader()
    change(node, REMOVE, "A")
    late = [node.appends(other)[0][0] for other in "BC"]
    node.now += 0.6  # no tick came in time to step down
    for send in late:
        node.answer(send)
    assert node.stopped


def test_a_removed_server_disturbs_nobody() -> None:
    node = leader("AB")
    request = RequestVoteRequest(9, peer("C"), 9, 9)
    assert not node.ask(request).granted
    assert (node.core.state, node.core.term) == (State.LEADER, 2)
