"""R6, R8, R15: how a leader replicates to a follower that names no disk, and so may run hashicorp/raft."""

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.effects import LogMessage, SendSnapshot, TakeSnapshot
from pyraft_lite.core.events import ChangeMembership, SnapshotTaken
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse
from tests.core.driver import AmongOurs, Node, elect, log_of, members, new_leader, snapshot_of, with_disk, with_disks

NOOP = 22
"""The index of the leader's first entry. Its log has 21 entries of term 1 before that."""


def leader_of_go(**settings):
    """Returns a leader whose no-op is committed with the help of C. B has not answered its first probe."""
    node = new_leader(terms=[1] * 20, settings=Settings(trailing_logs=0, **settings))
    commit(node)
    return node


def commit(node, commands=0):
    node.propose(*(object() for _ in range(commands)))
    node.durable()
    node.answer_all("C")


def compact(node, index):
    node.step(SnapshotTaken(snapshot_of(index, node.core.log.term(index), node.core.configurations.latest)))


def probe(node):
    """Returns the only append that B has not answered."""
    ((_, request),) = node.appends("B")
    return request


def reject(node, end, **fields):
    """Rejects B's probe like a follower whose log ends at ``end``. Returns the rejected position."""
    ((send, request),) = node.appends("B")
    node.answer(send, AppendEntriesResponse(2, end, False, **{"no_retry_backoff": True} | fields))
    return request.prev_index


def reject_all(node, end):
    positions = []
    while node.appends("B"):
        positions.append(reject(node, end))
    return positions


def answer_heartbeat(node, end):
    while not node.heartbeats("B"):
        assert node.leads()
        node.durable()
        node.answer_all("C")
        node.tick_at_deadline()
    return node.answer(node.heartbeats("B")[0], AppendEntriesResponse(2, end, True))


def snapshots(node):
    return [send.request.snapshot.index for send in node.unanswered.values() if isinstance(send, SendSnapshot)]


# -- the commit index ------------------------------------------------------------------------------------------------


def test_the_commit_index_ends_with_each_request():
    node = leader_of_go(max_append_entries=4)
    reject(node, end=3)
    seen = []
    while node.appends("B"):
        send, request = node.appends("B")[0]
        seen.append((request.prev_index + len(request.entries), request.leader_commit))
        node.answer(send)
    assert seen[:2] == [(7, 7), (11, 11)]
    assert seen[-1] == (NOOP, NOOP)
    assert all(last == commit_index for last, commit_index in seen)


def test_a_follower_that_names_a_disk_gets_the_whole_commit_index():
    node = leader_of_go(max_append_entries=4)
    reject(node, end=3, sender=with_disk("B"))
    assert probe(node).leader_commit == NOOP


def answer_as_go(node, send, response):
    """Answers without a sender, although the configuration records a disk for this member."""
    Node.answer(node, send, response)


def test_only_the_latest_response_shows_that_a_follower_is_ours():
    node = AmongOurs(log=log_of(with_disks("ABC"), *[1] * 20), settings=Settings(max_append_entries=4))
    elect(node)
    commit(node)
    reject(node, end=10)
    assert probe(node).leader_commit == NOOP
    answer_as_go(node, node.appends("B")[0][0], AppendEntriesResponse(2, 3, False, no_retry_backoff=True))
    assert probe(node).leader_commit == 7


def test_a_go_node_does_not_inherit_the_entries_that_its_predecessor_acknowledged():
    node = AmongOurs(log=log_of(with_disks("ABC")))
    elect(node)
    node.answer(node.appends("B")[0][0])
    answer_as_go(node, node.heartbeats("B")[0], AppendEntriesResponse(2, 0, True))
    node.durable()
    assert node.core.commit_index < 2


# -- the search ------------------------------------------------------------------------------------------------------


def test_the_search_tries_each_position_from_the_end_of_the_follower():
    node = leader_of_go()
    assert [reject(node, end=15) for _ in range(6)] == [21, 15, 14, 13, 12, 11]


def test_only_the_probe_at_the_end_carries_entries_and_the_others_commit_nothing_beyond_their_position():
    node = leader_of_go()
    reject(node, end=15)
    assert probe(node).entries
    reject(node, end=15)
    assert (probe(node).prev_index, probe(node).entries, probe(node).leader_commit) == (14, (), 14)
    node.answer(node.appends("B")[0][0])
    assert node.appends("B")[0][1].entries[0].index == 15


def test_the_search_starts_over_if_the_log_of_the_follower_has_changed():
    node = leader_of_go()
    for _ in range(3):
        reject(node, end=10)
    reject(node, end=15)
    assert probe(node).prev_index == 15


def test_the_search_ends_at_index_0_with_entries():
    node = leader_of_go()
    assert [reject(node, end=2) for _ in range(3)] == [NOOP - 1, 2, 1]
    assert (probe(node).prev_index, probe(node).entries[0].index) == (0, 1)
    reject(node, end=2)
    answer_heartbeat(node, end=2)
    assert probe(node).prev_index == 0


def test_a_failed_probe_is_repeated_and_skips_no_position():
    node = leader_of_go()
    for _ in range(3):
        reject(node, end=15)
    node.fail(node.appends("B")[0][0])
    answer_heartbeat(node, end=15)
    assert probe(node).prev_index == 13


def test_a_failed_probe_does_not_return_the_search_to_the_last_match():
    node = leader_of_go()
    node.answer_all("B")
    commit(node, 5)
    node.fail(node.appends("B")[0][0])
    answer_heartbeat(node, end=NOOP + 5)
    for _ in range(2):
        reject(node, end=NOOP + 5)
    node.fail(node.appends("B")[0][0])
    answer_heartbeat(node, end=NOOP + 5)
    assert probe(node).prev_index == NOOP + 4


def test_after_a_lost_response_the_search_starts_above_the_last_match():
    """The follower has stored the entries, and has compacted the position before them."""
    node = leader_of_go()
    node.answer_all("B")
    commit(node, 5)
    node.fail(node.appends("B")[0][0])
    answer_heartbeat(node, end=NOOP + 5)
    assert reject(node, end=NOOP + 5) == NOOP
    assert probe(node).prev_index == NOOP + 5


def test_a_follower_whose_disk_fails_at_its_end_gets_the_same_entries_again():
    node = leader_of_go()
    reject(node, end=15)
    reject(node, end=15, no_retry_backoff=False)
    assert not node.appends("B")
    answer_heartbeat(node, end=15)
    assert (probe(node).prev_index, probe(node).entries[0].index) == (15, 16)


def test_a_gap_in_the_log_of_the_follower_ends_the_search():
    node = leader_of_go()
    reject(node, end=15)
    reject(node, end=15)
    reject(node, end=15, no_retry_backoff=False)
    assert TakeSnapshot(16) in answer_heartbeat(node, end=15)
    assert not node.appends("B")


# -- snapshots -------------------------------------------------------------------------------------------------------


def test_a_snapshot_beyond_the_end_of_the_follower_is_sent_at_once():
    node = leader_of_go()
    compact(node, 16)
    assert reject_all(node, end=15) == [21]
    assert snapshots(node) == [16]


@pytest.mark.parametrize("end", [16, 18])
def test_a_follower_whose_log_reaches_the_snapshot_gets_a_later_one(end):
    node = leader_of_go()
    compact(node, 16)
    assert reject_all(node, end) == [21, *range(end, 15, -1)]
    assert (snapshots(node), node.of(TakeSnapshot)) == ([], [TakeSnapshot(end + 1)])
    compact(node, end + 1)
    answer_heartbeat(node, end)
    assert snapshots(node) == [end + 1]


def test_a_follower_waits_until_the_commit_index_has_passed_its_end():
    node = leader_of_go()
    compact(node, 20)
    reject_all(node, end=30)
    (warning,) = node.of(LogMessage)[-1:]
    assert warning.message == "peer must wait for a snapshot"
    assert "beyond entry 30" in node.core.role.replication.peers["B"].last_error
    commit(node, 30 - NOOP)
    answer_heartbeat(node, end=30)
    assert (snapshots(node), node.appends("B"), node.of(TakeSnapshot)) == ([], [], [])
    commit(node, 1)
    assert TakeSnapshot(31) in answer_heartbeat(node, end=30)


def test_after_a_lost_response_to_a_snapshot_entries_follow():
    node = leader_of_go()
    compact(node, 20)
    reject_all(node, end=3)
    node.fail(next(send for send in node.unanswered.values() if isinstance(send, SendSnapshot)))
    while not node.appends("B"):
        answer_heartbeat(node, end=20)
        assert snapshots(node) == []
    reject(node, end=20)
    assert (probe(node).prev_index, probe(node).entries[0].index) == (20, 21)


@pytest.mark.parametrize(("answering", "state"), [("BC", State.FOLLOWER), ("B", State.LEADER)])
def test_a_leader_whose_quorum_must_wait_gives_way_if_the_others_can_elect_one_of_them(answering, state):
    node = Node(snapshot=snapshot_of(5, 1, members("ABC")))
    elect(node)
    for _ in range(30):
        node.durable()
        while sent := [each for name in answering for each in node.sent(AppendEntriesRequest, name)]:
            send, request = sent[0]
            node.answer(send, AppendEntriesResponse(2, 30, request.is_heartbeat, no_retry_backoff=True))
        node.tick(after=0.1)
    assert node.core.state is state
    assert ('see the runbook "Waiting Go node"' in node.milestones[-1][0]) == (state is State.FOLLOWER)


@pytest.mark.parametrize(("removed", "voters"), [("C", "ABC"), ("B", "AC")])
def test_a_removal_is_refused_if_the_quorum_would_need_a_waiting_follower(removed, voters):
    node = leader_of_go()
    compact(node, 20)
    reject_all(node, end=30)
    node.step(ChangeMembership("removal", Change(ChangeCommand.REMOVE_SERVER, removed)))
    assert node.core.configurations.latest == members(voters)
    if removed == "C":
        assert "no quorum of the remaining voters" in node.error("removal")


def test_a_follower_is_no_longer_stalled_once_its_snapshot_needs_no_further_commit():
    node = leader_of_go()
    compact(node, 20)
    reject_all(node, end=30)
    commit(node, 10)
    answer_heartbeat(node, end=30)
    assert not node.core.role.replication.peers["B"].is_stalled


def test_a_long_search_counts_as_the_progress_of_a_new_voter():
    node = new_leader("AC", terms=[1] * 200)
    node.settle()
    node.step(ChangeMembership("addition", Change(ChangeCommand.ADD_VOTER, "B", "b:1")))
    for _ in range(100):
        node.tick(after=0.2)
        node.answer_all("C")
        reject(node, end=190)
    node.settle()
    node.tick_at_deadline()
    assert node.core.configurations.latest.is_voter("B")


def test_the_leader_does_not_poll_for_a_commit_notice_while_the_follower_catches_up():
    node = leader_of_go(max_append_entries=2)
    reject(node, end=3)
    node.answer(node.appends("B")[0][0])
    node.tick(after=0.05)
    assert node.deadline > node.now + 0.05
