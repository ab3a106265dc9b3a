"""R15: how a follower installs a snapshot."""

import dataclasses
from copy import deepcopy
from dataclasses import replace

import pytest

from pyraft_lite.core import Settings, State, raw_node
from pyraft_lite.core.configuration import Change, ChangeCommand, Configuration
from pyraft_lite.core.effects import Apply, CompactLog, ReceiveSnapshot, Removed, RestoreSnapshot
from pyraft_lite.core.events import ChangeMembership, SnapshotReceived, SnapshotReceiveFailed, SnapshotTaken, Stop
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    RequestPreVoteRequest,
    SnapshotMeta,
)
from tests.core.driver import (
    Node,
    candidate,
    commands,
    configuration_entry,
    elect,
    follower,
    leader,
    log_of,
    members,
    peer,
    server,
    snapshot_of,
    with_disks,
)

NEW_MEMBERS = members("ABCD")
META = snapshot_of(5, 3, NEW_MEMBERS, 4)


def install(term: int = 4, meta: SnapshotMeta = META, who: str = "B") -> InstallSnapshotRequest:
    return InstallSnapshotRequest(term, peer(who), meta)


def installed(
    node: Node, meta: SnapshotMeta = META, request: InstallSnapshotRequest | None = None
) -> InstallSnapshotResponse:
    """Delivers a complete snapshot."""
    rpc = node.receive(request or install(meta=meta))
    assert node.of(ReceiveSnapshot) != []
    assert rpc not in node.answers
    node.step(SnapshotReceived(rpc, meta))
    node.durable()
    response = node.response(rpc)
    assert isinstance(response, InstallSnapshotResponse)
    return response


def test_a_snapshot_takes_the_place_of_a_shorter_log() -> None:
    node = follower(terms=[2])
    assert installed(node) == InstallSnapshotResponse(4, True)
    assert (node.core.log.first_index, node.core.log.last_index, node.core.log.last_term) == (6, 5, 3)
    assert (node.core.commit_index, node.core.snapshot) == (5, META)
    assert (node.core.configurations.latest, node.core.configurations.latest_index) == (NEW_MEMBERS, 4)
    assert node.store.log == {}


def test_the_state_machine_is_restored_from_it() -> None:
    node = follower()
    rpc = node.receive(install())
    node.step(SnapshotReceived(rpc, META))
    assert node.of(RestoreSnapshot) == [RestoreSnapshot(META)]


def test_the_response_waits_until_the_log_is_dropped_durably() -> None:
    node = follower(term=4)
    rpc = node.receive(install())
    node.step(SnapshotReceived(rpc, META))
    assert rpc not in node.answers
    node.durable()
    assert rpc in node.answers


def test_a_longer_log_with_another_term_at_the_snapshots_index_is_dropped() -> None:
    node = follower(terms=[2] * 9)
    installed(node)
    assert (node.core.log.first_index, node.core.log.last_index) == (6, 5)
    assert node.store.log == {}


def test_a_log_with_the_snapshots_last_entry_keeps_later_entries() -> None:
    node = follower(terms=[3] * 9, settings=Settings(trailing_logs=0))
    installed(node)
    assert (node.core.log.first_index, node.core.log.last_index) == (6, 10)
    assert sorted(node.store.log) == [6, 7, 8, 9, 10]
    assert node.core.log.term(5) == 3


def test_entries_follow_an_installed_snapshot() -> None:
    node = follower()
    installed(node)
    assert node.ask(AppendEntriesRequest(4, peer("B"), 5, 3, commands(6, 4), 6)).success
    assert node.core.commit_index == 6
    assert sorted(node.store.log) == [6]


def test_entries_may_follow_before_the_drop_is_durable() -> None:
    node = follower(terms=[2] * 9)
    rpc = node.receive(install())
    node.step(SnapshotReceived(rpc, META))
    node.receive(AppendEntriesRequest(4, peer("B"), 5, 3, commands(6, 4, 4), 6))
    assert [entry.index for entry in node.core.log.entries(6, 7, 10**6)] == [6, 7]
    node.durable()
    assert sorted(node.store.log) == [6, 7]
    assert node.core.log.durable_index == 7


def test_a_snapshot_of_committed_entries_is_not_received() -> None:
    node = follower(terms=[3] * 9)
    node.ask(AppendEntriesRequest(4, peer("B"), 10, 3, leader_commit=5))
    assert node.ask(install()) == InstallSnapshotResponse(4, True)
    assert node.of(ReceiveSnapshot) == []


def test_the_response_for_committed_entries_waits_until_they_are_durable() -> None:
    node = follower(term=4)
    node.receive(AppendEntriesRequest(4, peer("B"), 1, 1, commands(2, 4, 4, 4, 4), leader_commit=5))
    rpc = node.receive(install(meta=snapshot_of(5, 4, NEW_MEMBERS, 4)))
    assert rpc not in node.answers
    node.durable()
    assert node.response(rpc) == InstallSnapshotResponse(4, True)


def test_a_snapshot_overtaken_during_its_transfer_changes_nothing() -> None:
    node = follower(terms=[3] * 9)
    rpc = node.receive(install())
    node.ask(AppendEntriesRequest(4, peer("B"), 10, 3, leader_commit=10))
    node.step(SnapshotReceived(rpc, META))
    assert node.of(RestoreSnapshot) == []
    assert node.core.snapshot is None
    assert node.response(rpc) == InstallSnapshotResponse(4, True)


def test_the_second_of_two_simultaneous_snapshots_changes_nothing() -> None:
    node = follower()
    first, second = node.receive(install()), node.receive(install())
    node.step(SnapshotReceived(first, META))
    node.step(SnapshotReceived(second, META))
    assert node.of(RestoreSnapshot) == []
    node.durable()
    assert node.response(first) == node.response(second) == InstallSnapshotResponse(4, True)


def test_an_interrupted_transfer_leaves_nothing_half_done() -> None:
    node = follower(terms=[2])
    rpc = node.receive(install())
    node.step(SnapshotReceiveFailed(rpc, "checksum mismatch"))
    assert str(node.refused(rpc)) == "checksum mismatch"
    assert (node.terms(), node.core.snapshot, node.core.commit_index) == ([1, 2], None, 0)


@pytest.mark.parametrize(("announced", "known"), [(0, META.index), (9, 9)])
def test_a_snapshot_shows_that_its_entries_are_committed_even_before_it_arrives(announced: int, known: int) -> None:
    node = follower()
    node.ask(AppendEntriesRequest(4, peer("B"), 9, 4, leader_commit=announced))
    node.receive(install())
    assert node.core.leader_commit == known


def test_a_node_joins_by_a_snapshot_that_ends_with_its_configuration() -> None:
    """In the first term, and without any later entry, which would trigger the check too."""
    node = Node(term=0, disk_id="A")
    meta = snapshot_of(3, 1, with_disks("AB"), 3)
    rpc = node.receive(install(meta=meta))
    node.durable()
    assert node.of(ReceiveSnapshot) == [ReceiveSnapshot(rpc, meta)]
    node.step(SnapshotReceived(rpc, meta))
    assert node.core.own_membership.has_joined


def test_a_snapshot_does_not_commit_the_removal_that_follows_it() -> None:
    node = Node(log=(*log_of(members("ABC"), 3), configuration_entry(3, 3, members("BC"))), term=3, has_joined=True)
    rpc = node.receive(install(meta=(meta := snapshot_of(2, 3, members("ABC")))))
    node.step(SnapshotReceived(rpc, meta))
    assert (node.core.commit_index, node.of(Removed)) == (2, [])


def test_a_snapshot_of_an_old_leader_is_refused() -> None:
    node = follower(term=9)
    assert node.ask(install(term=8)) == InstallSnapshotResponse(9, False)
    assert node.core.leader is None


def test_the_sender_of_a_snapshot_is_the_leader() -> None:
    node = follower()
    node.tick(after=1)
    node.receive(install())
    assert (node.core.leader, node.core.term) == (peer("B"), 4)
    assert node.deadline == node.now + 1.5


def test_a_candidate_that_installs_a_snapshot_becomes_a_follower() -> None:
    node = follower()
    rpc = node.receive(install())
    node.tick_at_deadline()
    assert node.sent(RequestPreVoteRequest)
    node.step(SnapshotReceived(rpc, META))
    assert node.core.state is State.FOLLOWER
    node.durable()
    assert node.response(rpc) == InstallSnapshotResponse(4, True)


def test_a_node_elected_during_the_transfer_keeps_its_log() -> None:
    node = follower(terms=[3] * 9)
    rpc = node.receive(install())
    elect(node)
    node.step(SnapshotReceived(rpc, META))
    node.durable()
    assert node.response(rpc) == InstallSnapshotResponse(5, False)
    assert node.core.state is State.LEADER


def test_a_stopped_node_ignores_the_snapshot() -> None:
    node = follower()
    rpc = node.receive(install())
    node.step(Stop())
    node.step(SnapshotReceived(rpc, META))
    assert str(node.refused(rpc)) == "raft is already shutdown"


@pytest.mark.parametrize(
    ("bad", "error"),
    [
        (dataclasses.replace(META, term=5), "snapshot of 5-5 with the configuration of index 4 in a request of term 4"),
        (dataclasses.replace(META, term=0), "snapshot of 0-5"),
        (dataclasses.replace(META, configuration_index=6), "with the configuration of index 6"),
        (dataclasses.replace(META, configuration=Configuration()), "need at least one voter"),
        (dataclasses.replace(META, configuration=Configuration((server("A"), server("A")))), "found duplicate ID"),
    ],
)
def test_a_protocol_violation_is_refused_without_a_change(bad: SnapshotMeta, error: str) -> None:
    node = follower()
    assert error in node.refusal(install(meta=bad))
    assert (node.core.term, node.core.leader) == (1, None)


def test_a_leader_refuses_a_snapshot_of_another_leader_of_its_term() -> None:
    node = leader()
    request = install(term=2, meta=snapshot_of(5, 2, members("ABC")))
    assert "claims to lead term 2, which we lead" in node.refusal(request)


def test_a_leader_follows_the_sender_of_a_snapshot_of_a_newer_term() -> None:
    node = leader()
    installed(node)
    assert node.core.state is State.FOLLOWER


def test_a_candidate_accepts_a_snapshot() -> None:
    assert installed(candidate()) == InstallSnapshotResponse(4, True)


# -- own snapshots ---------------------------------------------------------------------------------------------------


def test_a_snapshot_compacts_the_log_except_for_the_trailing_entries() -> None:
    node = follower(terms=[1] * 19, settings=Settings(trailing_logs=5))
    node.ask(AppendEntriesRequest(1, peer("B"), 20, 1, leader_commit=18))
    assert node.core.commit_index == 18
    node.step(SnapshotTaken(node.core.snapshot_point(18)))
    assert node.of(CompactLog) == [CompactLog(15)]
    assert node.core.log.first_index == 16
    assert (node.core.log.snapshot_index, node.core.log.snapshot_term) == (18, 1)


@pytest.mark.parametrize(
    ("settings", "snapshot_size", "kept"),
    [
        (Settings(), 0, 3),
        (deepcopy(replace(Settings(), lease_reads=True)), 0, 3),
        (Settings(), 500, 7),
        (Settings(trailing_logs=10240), 0, 20),
    ],
)
def test_trailing_entries_are_limited_by_bytes_unless_their_number_is_given(settings, snapshot_size, kept, monkeypatch):
    monkeypatch.setattr(raw_node, "TRAILING_BYTES", 250)  # An entry has about 68 bytes.
    node = follower(terms=[1] * 19, settings=settings)
    node.ask(AppendEntriesRequest(1, peer("B"), 20, 1, leader_commit=20))
    node.step(SnapshotTaken(replace(node.core.snapshot_point(20), size=snapshot_size)))
    assert node.core.log.first_index == 21 - kept


def test_a_log_shorter_than_the_trailing_entries_is_not_compacted() -> None:
    node = leader()
    node.step(SnapshotTaken(node.core.snapshot_point(2)))
    assert node.of(CompactLog) == []


def test_a_dropped_log_takes_with_it_what_is_compacted_and_not_deleted_yet() -> None:
    node = follower(terms=[1] * 9, settings=Settings(trailing_logs=0))
    node.ask(AppendEntriesRequest(1, peer("B"), 10, 1, leader_commit=5))
    node.step(SnapshotTaken(node.core.snapshot_point(5)))
    node.store.log.update(enumerate(commands(1, *[1] * 5), 1))  # CompactLog is carried out when convenient
    installed(node, snapshot_of(20, 3, NEW_MEMBERS, 4))
    assert node.store.log == {}
    node.ask(AppendEntriesRequest(4, peer("B"), 20, 3, commands(21, 4)))
    assert list(node.store.log) == [21]


def test_a_snapshot_has_the_configuration_in_force_at_its_index() -> None:
    node = leader()
    node.step(ChangeMembership("change", Change(ChangeCommand.ADD_NONVOTER, "D", "d:1")))
    node.settle()
    for index, expected, at in ((2, members("ABC"), 1), (3, members("ABC", "D"), 3)):
        point = node.core.snapshot_point(index)
        assert (point.configuration, point.configuration_index, point.term) == (expected, at, 2)


def test_an_older_snapshot_is_not_the_latest() -> None:
    node = follower()
    installed(node)
    node.step(SnapshotTaken(snapshot_of(3, 2, members("ABC"))))
    assert node.core.snapshot == META
    assert node.of(Apply) == []


def test_a_capped_trailing_log_does_not_grow_with_the_snapshot(monkeypatch):
    monkeypatch.setattr(raw_node, "TRAILING_BYTES", 250)
    monkeypatch.setitem(raw_node.RawNode.__init__.__kwdefaults__, "caps_trailing_log", True)
    node = follower(terms=[1] * 19)
    node.ask(AppendEntriesRequest(1, peer("B"), 20, 1, leader_commit=20))
    node.step(SnapshotTaken(replace(node.core.snapshot_point(20), size=500)))
    assert node.core.log.first_index == 18
