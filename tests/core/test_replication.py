"""R8, R17: how a leader replicates its log to followers that run this library."""

import pytest

from pyraft_lite.core import Settings
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.effects import Apply, CloseStream, SendSnapshot
from pyraft_lite.core.events import ChangeMembership, RpcFailed, RpcResponse, SnapshotTaken, TellCommit
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    RequestVoteResponse,
    SnapshotMeta,
)
from pyraft_lite.core.replication import COMMIT_NOTICE_DELAY_SECONDS
from pyraft_lite.core.settings import MAX_MESSAGE_BYTES
from tests.core.driver import AmongOurs, Node, elect, follower, log_of, snapshot_of, with_disk, with_disks

MEMBERS = with_disks("ABC")
LEADER = with_disk("A")._replace(cluster_id=MEMBERS.cluster_id)


def new_leader(terms=(), **more) -> Node:
    """Returns a leader whose no-op is sent, but not durable on any node."""
    node = AmongOurs(log=log_of(MEMBERS, *terms), **more)
    elect(node)
    return node


def leader(**more) -> Node:
    """Returns a leader whose no-op is committed on all nodes."""
    node = new_leader(**more)
    node.settle()
    node.tick(after=node.core.settings.commit_timeout)
    node.settle()
    return node


def spans(node: Node, to: str = "B") -> list[tuple[int, int]]:
    """The first and last index of each unanswered append."""
    return [(request.prev_index + 1, request.prev_index + len(request.entries)) for _, request in node.appends(to)]


def rejected(last_log: int, term: int = 2) -> AppendEntriesResponse:
    return AppendEntriesResponse(term, last_log, False, no_retry_backoff=True)


def snapshots(node: Node, to: str = "B") -> list[SendSnapshot]:
    return [send for send in node.unanswered.values() if isinstance(send, SendSnapshot) and send.to.id == to]


def compact(node: Node, index: int) -> None:
    """Takes a snapshot at ``index``; with ``trailing_logs=0`` nothing before it stays in the log."""
    term = node.core.log.term(index)
    assert term is not None
    node.step(SnapshotTaken(snapshot_of(index, term, MEMBERS)))


def leader_without_log() -> Node:
    """A new leader that has its log up to entry 5 in a snapshot, the no-op at 6; B has not answered."""
    snapshot = snapshot_of(5, 1, MEMBERS)
    node = AmongOurs(snapshot=snapshot, settings=Settings(trailing_logs=0))
    node.tick_at_deadline()
    while not node.appends("B"):
        for send in list(node.unanswered.values()):
            node.answer(send)
        node.durable()
    return node


def answer_heartbeat(node: Node, of: str = "B") -> None:
    """Answers the next heartbeat, which resumes appends to that server."""
    while not node.heartbeats(of):
        node.tick_at_deadline()
    node.answer(node.heartbeats(of)[0])


# -- probing and streaming -------------------------------------------------------------------------------------------


def test_a_new_leader_sends_heartbeats_and_probes_with_its_no_op() -> None:
    node = new_leader()
    for to in "BC":
        assert [send.request for send in node.heartbeats(to)] == [AppendEntriesRequest(2, LEADER)]
        ((send, request),) = node.appends(to)
        assert (request.prev_index, request.prev_term, len(request.entries)) == (1, 1, 1)
        assert not send.on_stream


def test_only_one_probe_is_in_flight() -> None:
    node = new_leader()
    node.propose("x", "y")
    assert spans(node) == [(2, 2)]


def test_after_a_match_entries_are_streamed_without_waiting() -> None:
    node = leader(settings=Settings(max_in_flight=3))
    for token in "xyz":
        node.propose(token)
    assert spans(node) == [(3, 3), (4, 4), (5, 5)]
    assert all(send.on_stream for send, _ in node.appends("B"))


def test_no_more_than_max_in_flight_messages_are_unanswered_and_the_next_has_all_the_rest() -> None:
    node = leader(settings=Settings(max_in_flight=2))
    for token in "vwxyz":
        node.propose(token)
    assert spans(node) == [(3, 3), (4, 4)]
    node.answer(node.appends("B")[0][0])
    assert spans(node) == [(4, 4), (5, 7)]


def test_the_commit_notice_keeps_to_max_in_flight() -> None:
    node = leader(settings=Settings(max_in_flight=1))
    node.propose("x")
    node.answer(node.appends("C")[0][0])
    node.durable()
    node.propose("y")
    node.tick(after=0.05)
    assert spans(node) == [(3, 3)]
    node.durable()
    node.answer_all()
    node.tick(after=0.05)
    assert [request.leader_commit for _, request in node.appends("B")] == [4]


def test_a_message_has_at_most_max_append_entries() -> None:
    node = leader(settings=Settings(max_append_entries=3, max_in_flight=3))
    node.propose(*range(7))
    assert spans(node) == [(3, 5), (6, 8), (9, 9)]


def test_a_message_has_at_most_as_many_bytes_as_a_go_peer_takes() -> None:
    node = leader()
    node.propose(*range(3), data=bytes(MAX_MESSAGE_BYTES // 2 - 100))
    assert spans(node) == [(3, 4), (5, 5)]
    assert all(sum(e.size for e in request.entries) <= MAX_MESSAGE_BYTES for _, request in node.appends("B"))


def test_an_entry_as_big_as_a_message_goes_alone() -> None:
    node = leader(settings=Settings(max_in_flight=3))
    node.propose("small")
    node.propose("big", "next", data=bytes(MAX_MESSAGE_BYTES - 64))
    assert spans(node) == [(3, 3), (4, 4), (5, 5)]


def test_a_command_that_cannot_fit_is_refused_and_the_others_are_taken() -> None:
    node = leader()
    node.propose("big", data=bytes(MAX_MESSAGE_BYTES - 63))
    assert f"does not fit into a message: the limit is {MAX_MESSAGE_BYTES}" in node.error("big")
    node.propose("fits")
    node.settle()
    assert node.outcomes["fits"] == 3


# -- rejections ------------------------------------------------------------------------------------------------------


def test_a_rejection_with_a_shorter_log_goes_back_to_its_end_at_once() -> None:
    node = new_leader(terms=[1] * 50)
    node.answer(node.appends("B")[0][0], rejected(last_log=7))
    assert spans(node) == [(8, 51)], "the no-op, still in memory only, follows in the next message"
    node.answer(node.appends("B")[0][0])
    assert spans(node) == [(52, 52)]


def test_rejections_of_a_long_log_step_back_ever_further() -> None:
    node = new_leader(terms=[1] * 50)
    asked: list[int] = []
    while not asked or asked[-1] > 1:
        (send, request), *_ = node.appends("B")
        asked.append(request.prev_index)
        node.answer(send, rejected(last_log=99))
    assert asked == [51, 50, 48, 44, 36, 20, 0]


def test_the_step_back_is_small_again_after_a_match() -> None:
    node = new_leader(terms=[1] * 50)
    for _ in range(4):
        node.answer(node.appends("B")[0][0], rejected(last_log=99))
    node.answer(node.appends("B")[0][0])
    (send, request), *_ = node.appends("B")
    node.answer(send, rejected(last_log=99))
    assert spans(node) == [(request.prev_index, 51)]


def test_a_rejection_without_the_flag_is_followed_by_a_pause() -> None:
    node = new_leader(terms=[1] * 50)
    node.answer(node.appends("B")[0][0], AppendEntriesResponse(2, 7, False))
    assert spans(node) == []
    answer_heartbeat(node)
    assert spans(node) == [(8, 51)]


def test_a_rejection_at_index_0_is_not_retried_at_once() -> None:
    node = new_leader(terms=[1] * 5)
    node.answer(node.appends("B")[0][0], rejected(last_log=0))
    assert spans(node)[0][0] == 1
    node.answer(node.appends("B")[0][0], rejected(last_log=99))
    assert spans(node) == []
    answer_heartbeat(node)
    assert spans(node)[0][0] == 1


def test_after_a_rejection_responses_to_earlier_messages_are_ignored() -> None:
    node = leader()
    node.propose("x")
    node.propose("y")
    (first, _), (second, _) = node.appends("B")
    node.answer(first, rejected(last_log=2))
    assert spans(node)[-1] == (2, 4)
    assert node.answer(second) == []
    assert node.core.commit_index == 2


# -- failures --------------------------------------------------------------------------------------------------------


def test_a_failure_leads_to_a_probe_after_the_last_match() -> None:
    node = leader()
    node.propose("x")
    node.propose("y")
    node.fail(node.appends("B")[0][0])
    node.unanswered = {i: send for i, send in node.unanswered.items() if send.to.id != "B"}
    answer_heartbeat(node)
    assert spans(node) == [(3, 4)]
    assert not node.appends("B")[0][0].on_stream


def test_after_a_failure_only_an_answered_heartbeat_leads_to_the_next_append() -> None:
    node = leader()
    node.propose("x")
    node.durable()
    node.fail(node.appends("B")[0][0])
    for _ in range(9):
        for send in node.heartbeats("B"):
            node.fail(send)
        node.answer_all("C")
        node.tick_at_deadline()
        assert spans(node) == []
    answer_heartbeat(node)
    assert spans(node) == [(3, 3)]


def test_an_idle_follower_that_restarts_learns_the_commit_index() -> None:
    node = leader()
    node.settle()
    while not node.heartbeats("B"):
        node.tick_at_deadline()
    node.fail(node.heartbeats("B")[0])
    answer_heartbeat(node)
    node.tick_at_deadline()
    assert [request.leader_commit for _, request in node.appends("B")] == [node.core.commit_index]


def test_an_idle_follower_that_restarts_between_two_heartbeats_learns_the_commit_index() -> None:
    node = leader()
    node.settle()
    while not node.heartbeats("B"):
        node.tick_at_deadline()
    node.answer(node.heartbeats("B")[0], AppendEntriesResponse(2, 2, True, no_retry_backoff=True))
    node.tick_at_deadline()
    assert [request.leader_commit for _, request in node.appends("B")] == [node.core.commit_index]


def test_an_idle_leader_tests_the_append_stream_after_a_failure() -> None:
    """A probe uses the connection of the heartbeats, so only a later success on the stream clears the error."""
    node = leader()
    progress = node.core.role.replication.peers["B"]
    node.propose("x")
    node.fail(node.appends("B")[0][0], "broken")
    node.settle()
    answer_heartbeat(node)
    node.answer(node.appends("B")[0][0])
    assert progress.last_error == "broken"
    node.tick(after=COMMIT_NOTICE_DELAY_SECONDS)
    ((send, _),) = node.appends("B")
    node.answer(send)
    assert (send.on_stream, progress.last_error) == (True, "")


def test_a_late_response_does_not_set_back_what_a_follower_has_confirmed() -> None:
    node = leader()
    progress = node.core.role.replication.peers["B"]
    node.propose("x")
    answer_heartbeat(node)
    known = progress.contact, progress.confirmed
    node.answer(node.appends("B")[0][0])
    assert (progress.contact, progress.confirmed) == known


def test_a_late_response_of_a_removed_server_is_ignored() -> None:
    node = leader()
    node.step(ChangeMembership("change", Change(ChangeCommand.REMOVE_SERVER, "B")))
    node.durable()
    node.answer_all("C")
    assert node.core.repeats.keys() == {"C"}
    for send, _ in node.appends("B"):
        assert node.answer(send, rejected(last_log=1)) == []
    assert node.core.repeats.keys() == {"C"}


def test_one_heartbeat_at_a_time() -> None:
    node = leader()
    for _ in range(4):
        node.tick(after=0.2)
        node.answer_all("C")
    assert len(node.heartbeats("B")) == 1


def test_heartbeats_follow_each_other_after_10_to_20_percent_of_the_timeout() -> None:
    node = leader()
    node.tick_at_deadline()
    node.answer_all()
    sent_at = node.now
    node.tick_at_deadline()
    assert len(node.heartbeats("B")) == 1
    assert round(node.now - sent_at, 6) == 0.15


def test_unexpected_responses_and_failures_are_ignored() -> None:
    node = leader()
    for rpc_id in (1, 9999):
        assert node.step(RpcResponse(rpc_id, AppendEntriesResponse(2, 99, True))) == []
        assert node.step(RpcFailed(rpc_id, "late")) == []


def test_an_answer_of_another_kind_says_nothing_of_the_log() -> None:
    node = leader()
    node.propose("x")
    node.durable()
    for to in "BC":
        node.answer(node.appends(to)[0][0], RequestVoteResponse(2, True))
    assert node.core.commit_index == 2


# -- the commit notice -----------------------------------------------------------------------------------------------


def test_idle_servers_are_told_of_a_commit_within_the_commit_timeout() -> None:
    node = leader()
    node.propose("x")
    node.settle()
    assert node.of(Apply) == []
    assert node.deadline <= node.now + 0.05
    node.tick(after=0.05)
    assert {request.leader_commit for to in "BC" for _, request in node.appends(to)} == {3}
    assert spans(node) == [(4, 3)]


def test_the_commit_notice_follows_the_last_of_several_commits() -> None:
    node = leader()
    for token in "xy":
        node.propose(token)
        node.settle()
        node.tick(after=COMMIT_NOTICE_DELAY_SECONDS / 2)
    assert spans(node) == []
    node.tick(after=COMMIT_NOTICE_DELAY_SECONDS / 2)
    assert {request.leader_commit for to in "BC" for _, request in node.appends(to)} == {4}


def test_constant_commits_postpone_the_notice_no_longer_than_the_commit_timeout() -> None:
    node = leader(settings=Settings(commit_timeout=3 * COMMIT_NOTICE_DELAY_SECONDS / 4))
    node.propose("x")
    node.settle()
    node.tick(after=COMMIT_NOTICE_DELAY_SECONDS / 2)
    node.propose("y")
    node.settle()
    node.tick(after=COMMIT_NOTICE_DELAY_SECONDS / 4)
    assert [request.leader_commit for _, request in node.appends("B")] == [4]


def test_a_server_that_asks_is_told_of_a_commit_at_once_and_once() -> None:
    node = leader()
    node.propose("x")
    node.settle()
    for _ in range(2):
        node.step(TellCommit("B"))
    node.step(TellCommit("a stranger"))
    assert [request.leader_commit for _, request in node.appends("B")] == [3]
    assert node.appends("C") == []
    follower().step(TellCommit("B"))


def test_a_server_that_received_the_commit_index_with_entries_gets_no_notice() -> None:
    node = leader()
    node.propose("x")
    node.settle()
    node.propose("y")
    node.tick(after=0.05)
    assert spans(node) == [(4, 4)]


def test_a_server_that_matches_only_after_the_commit_is_told_of_it() -> None:
    node = new_leader()
    node.durable()
    node.answer_all("C")
    node.tick(after=0.05)
    node.answer_all("B")
    node.tick(after=0.05)
    assert [request.leader_commit for _, request in node.appends("B")] == [2]


# -- snapshots -------------------------------------------------------------------------------------------------------


def test_a_server_that_needs_compacted_entries_is_sent_the_snapshot() -> None:
    node = leader_without_log()
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    (send,) = snapshots(node)
    assert send.request == InstallSnapshotRequest(2, LEADER, SnapshotMeta("1-5", 5, 1, MEMBERS, 1, 10))


def test_during_a_snapshot_there_are_heartbeats_and_nothing_else() -> None:
    node = leader_without_log()
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    node.answer_all("C")
    node.answer(node.heartbeats("B")[0])
    node.propose("x")
    node.tick(after=0.2)
    assert spans(node) == []
    assert len(node.heartbeats("B")) == 1


def test_entries_follow_after_a_snapshot() -> None:
    node = leader_without_log()
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    node.answer(snapshots(node)[0])
    assert spans(node) == [(6, 6)]


def test_after_each_failed_snapshot_the_wait_for_the_next_doubles() -> None:
    """R15: heartbeats that are answered say nothing about the cause, such as a full disk."""
    node = leader_without_log()
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    waits: list[float] = []
    for number in range(7):
        if number % 2:
            node.fail(snapshots(node)[0])
        else:
            node.answer(snapshots(node)[0], InstallSnapshotResponse(2, False))
        failed_at = node.now
        while not snapshots(node):
            node.durable()
            node.answer_all("C")
            answer_heartbeat(node)
        waits.append(node.now - failed_at)
    assert waits == pytest.approx([1, 2, 4, 8, 16, 32, 32], abs=0.2)
    node.answer(snapshots(node)[0])
    assert spans(node) == [(6, 6)]


def test_the_wait_after_a_failed_snapshot_is_short_again_after_a_success() -> None:
    node = leader_without_log()
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    node.fail(snapshots(node)[0])
    while not snapshots(node):
        node.durable()
        node.answer_all("C")
        answer_heartbeat(node)
    node.answer(snapshots(node)[0])
    node.answer(node.appends("B")[0][0], rejected(last_log=3))
    node.fail(snapshots(node)[0])
    assert node.core.role.replication.peers["B"].retry_at == node.now + 1


def test_a_server_whose_log_ends_before_ours_begins_is_sent_the_snapshot_at_once() -> None:
    node = leader(settings=Settings(trailing_logs=6))
    node.propose(*range(20))
    node.settle()
    compact(node, 20)
    node.propose("x")
    node.answer(node.appends("B")[0][0], rejected(last_log=15))
    assert len(snapshots(node)) == 1


def test_one_snapshot_at_a_time_though_answers_to_earlier_messages_come_meanwhile() -> None:
    node = leader(settings=Settings(max_in_flight=3, trailing_logs=0))
    for token in range(5):
        node.propose(token)
    assert len(node.appends("B")) == 3
    node.answer_all("C")
    node.durable()
    compact(node, 6)
    for send, _ in node.appends("B"):
        node.answer(send)
    assert len(snapshots(node)) == 1


# -- the end ---------------------------------------------------------------------------------------------------------


def test_streams_are_closed_when_leadership_ends() -> None:
    node = leader()
    node.ask(AppendEntriesRequest(9, with_disk("B")))
    node = leader()
    node.receive(AppendEntriesRequest(9, with_disk("B")))
    assert {effect.to.id for effect in node.of(CloseStream)} == {"B", "C"}
