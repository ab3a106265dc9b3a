"""A leader can keep the entries that a follower lacks for one more snapshot."""

from dataclasses import replace

import pytest

from pyraft_lite.core import raw_node
from pyraft_lite.core.events import SnapshotTaken
from tests.core.driver import leader


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(raw_node, "TRAILING_BYTES", 0)
    node = leader()
    node.settle()
    return node


def snapshot_after_command(node, followers, spares_followers=True):
    node.propose(object())
    node.durable()
    node.answer_all(*followers)
    index = node.core.log.last_index
    node.step(SnapshotTaken(node.core.snapshot_point(index), spares_followers))
    return index


def test_the_entries_of_a_lagging_follower_stay_for_one_snapshot(node):
    match = node.core.log.last_index
    first = snapshot_after_command(node, "B")
    assert node.core.log.first_index == match
    snapshot_after_command(node, "B")
    assert node.core.log.first_index == first


def test_entries_that_all_followers_have_are_deleted(node):
    assert snapshot_after_command(node, "BC") == node.core.log.first_index


def test_entries_stay_only_on_request(node):
    assert snapshot_after_command(node, "B", spares_followers=False) < node.core.log.first_index


def test_a_snapshot_that_ends_after_a_step_down_spares_no_follower(node):
    point = node.core.snapshot_point(node.core.commit_index)
    node.core.become_follower(node.core.term)
    node.step(SnapshotTaken(point, spares_followers=True))
    assert node.core.log.first_index == point.index + 1


def test_a_second_snapshot_at_the_same_index_replaces_the_first(node):
    """The first may be corrupt."""
    point = node.core.snapshot_point(node.core.commit_index)
    for name in ("first", "second"):
        node.step(SnapshotTaken(replace(point, id=name)))
    assert node.core.snapshot.id == "second"
