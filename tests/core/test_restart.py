"""How a node starts from its durable state."""

from unittest.mock import Mock

import pytest

from pyraft_lite.core import HardState, RawNode, Settings, State
from pyraft_lite.core.entry import Entry, EntryType, Position
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.events import KnownCommit
from pyraft_lite.core.messages import AppendEntriesRequest
from tests.core.driver import (
    Dice,
    DictStore,
    Node,
    commands,
    configuration_entry,
    follower,
    log_of,
    members,
    peer,
    snapshot_of,
)


def test_a_new_node_is_a_follower_without_a_leader_in_term_0() -> None:
    node = Node(term=0)
    assert (node.core.state, node.core.term, node.core.leader, node.core.commit_index) == (State.FOLLOWER, 0, None, 0)
    assert not node.core.configurations.latest
    assert node.unwritten == []


@pytest.mark.parametrize("terms", [(), (7,)], ids=["before the term's first entry", "after it"])
def test_term_and_vote_are_as_before(terms: tuple[int, ...]) -> None:
    node = follower(terms=terms, term=7, voted_for="b:1")
    assert (node.core.term, node.core.voted_for) == (7, "b:1")


def test_a_node_that_has_only_a_snapshot_does_not_go_back_to_earlier_terms_than_the_snapshots() -> None:
    node = Node(term=0, snapshot=snapshot_of(5, 3, members("A")))
    assert node.core.term == 3


def test_a_vote_of_an_earlier_term_than_the_logs_is_forgotten() -> None:
    node = follower(terms=(2,), term=1, voted_for="b:1")
    assert (node.core.term, node.core.voted_for) == (2, "")


def test_the_latest_configuration_in_the_log_is_in_force_committed_or_not() -> None:
    log = (*log_of(members("ABC"), 1), configuration_entry(3, 1, members("ABCD")), *commands(4, 1))
    node = Node(log=log)
    assert (node.core.configurations.latest, node.core.configurations.latest_index) == (members("ABCD"), 3)
    assert node.core.commit_index == 0


def test_an_uncommitted_configuration_from_before_the_restart_can_be_rolled_back() -> None:
    log = (*log_of(members("ABC"), 1), configuration_entry(3, 1, members("ABCD")))
    node = Node(log=log)
    node.ask(AppendEntriesRequest(2, peer("B"), 2, 1, commands(3, 2)))
    assert node.core.configurations.latest == members("ABC")


def test_the_snapshots_configuration_is_in_force_if_the_log_has_no_later_one() -> None:
    node = Node(snapshot=snapshot_of(5, 1, members("ABC"), 3), log=commands(6, 1))
    assert (node.core.configurations.latest, node.core.configurations.latest_index) == (members("ABC"), 3)
    assert node.core.commit_index == 5
    assert node.terms() == [1]


def test_a_log_that_overlaps_the_snapshot_is_kept() -> None:
    log = (*log_of(members("ABC"), 1, 1, 1), configuration_entry(5, 1, members("ABCD")))
    node = Node(log=log, snapshot=snapshot_of(3, 1, members("ABC")))
    assert node.terms() == [1] * 5
    assert node.core.configurations.latest == members("ABCD")


@pytest.mark.parametrize(
    "log",
    [
        pytest.param(log_of(members("AB"), 1, 1), id="the log ends before the snapshot"),
        pytest.param(log_of(members("AB"), 1, 1, 1, 1, 1), id="another term at the snapshot's index"),
    ],
)
def test_a_log_that_a_crash_kept_from_being_dropped_is_dropped(log: tuple[Entry, ...]) -> None:
    node = Node(log=log, term=2, snapshot=snapshot_of(5, 2, members("ABC"), 4))
    assert (node.core.log.first_index, node.core.log.last_index, node.core.log.last_term) == (6, 5, 2)
    assert node.core.configurations.latest == members("ABC")
    node.tick()
    node.durable()
    assert node.store.log == {}


def test_a_log_whose_first_entry_contradicts_the_snapshot_is_dropped() -> None:
    node = Node(log=commands(5, 2, 2), snapshot=snapshot_of(5, 3, members("ABC")))
    assert (node.core.log.first_index, node.core.log.last_index) == (6, 5)


def test_entries_that_follow_a_dropped_log_are_written_with_the_drop() -> None:
    node = Node(log=log_of(members("AB"), 1, 1), term=2, snapshot=snapshot_of(5, 2, members("ABC"), 4))
    node.ask(AppendEntriesRequest(2, peer("B"), 5, 2, commands(6, 2)))
    assert sorted(node.store.log) == [6]


def test_a_configuration_that_cannot_be_read_is_an_error() -> None:
    with pytest.raises(StorageError, match="entry 1 holds no readable configuration: "):
        Node(log=[Entry(1, 1, EntryType.CONFIGURATION, b"\xc1")])


def test_a_configuration_that_is_missing_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    store = DictStore(log_of(members("ABC"), 1, 1, 1))
    monkeypatch.setattr(store, "configurations", lambda: [1, 3])
    del store.log[3]
    with pytest.raises(StorageError, match="no entry 3"):
        RawNode(peer("A"), Settings(), store, Dice(), hard_state=HardState(1))


def test_another_entry_in_the_place_of_a_configuration_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    store = DictStore(log_of(members("ABC"), 1, 1, 1))
    monkeypatch.setattr(store, "configurations", lambda: [1, 3])
    with pytest.raises(StorageError, match="entry 3 should be a configuration and is a COMMAND"):
        RawNode(peer("A"), Settings(), store, Dice(), hard_state=HardState(1))


def test_of_a_long_log_only_the_configurations_and_the_last_term_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    log = (*log_of(members("A")), *commands(2, *[1] * 1000), configuration_entry(1002, 1, members("AB")))
    store = DictStore((*log, *commands(1003, *[1] * 1000)))
    entries, term = Mock(wraps=store.entries), Mock(wraps=store.term)
    monkeypatch.setattr(store, "entries", entries)
    monkeypatch.setattr(store, "term", term)
    core = RawNode(peer("A"), Settings(), store, Dice(), hard_state=HardState(1))
    assert core.configurations.latest == members("AB")
    assert {call.args[:2] for call in entries.mock_calls} == {(1, 1), (1002, 1002)}
    assert {call.args for call in term.mock_calls} == {(2002,)}


@pytest.mark.parametrize(
    ("position", "committed"),
    [(Position(3, 2), 3), (Position(3, 1), 0), (Position(9, 2), 0)],
    ids=["known", "another entry is there", "lost with the disk's cache"],
)
def test_what_was_committed_before_the_restart_is_applied_at_once(position: Position, committed: int) -> None:
    node = follower(terms=(1, 2, 2))
    node.step(KnownCommit(position))
    assert node.core.commit_index == committed


def test_the_commit_file_does_not_set_back_the_commit_index_of_a_snapshot() -> None:
    node = Node(log=log_of(members("ABC"), 1, 1), snapshot=snapshot_of(3, 1, members("ABC")))
    node.step(KnownCommit(Position(2, 1)))
    assert node.core.commit_index == 3


def test_the_log_is_committed_again_by_the_leaders_word() -> None:
    node = follower(terms=[1, 1])
    node.ask(AppendEntriesRequest(1, peer("B"), 3, 1, leader_commit=2))
    assert node.core.commit_index == 2


def test_no_snapshot_point_beyond_the_log() -> None:
    with pytest.raises(StorageError, match="no entry 9 in the log to take a snapshot at"):
        follower().core.snapshot_point(9)
