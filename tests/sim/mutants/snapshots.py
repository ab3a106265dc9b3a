"""Bugs of snapshots and compaction."""

from dataclasses import replace
from typing import Any

import pytest

from pyraft_lite.core import RawNode, raw_node
from pyraft_lite.core.effects import CompactLog, RestoreSnapshot, StoreWrite
from pyraft_lite.core.messages import InstallSnapshotResponse
from pyraft_lite.core.progress import Purpose, Sent
from pyraft_lite.core.replication import Replication
from tests.sim.mutants.mutant import mutant


@mutant("R15", budget=300, profile="snapshots")
def a_conflicting_log_is_kept(patch: pytest.MonkeyPatch) -> None:
    """A node keeps its log although the entry at the snapshot's index has another term."""

    def drop_log(node: RawNode, snapshot: Any) -> None:
        node.log.set_snapshot(snapshot.index, snapshot.term)
        if node.log.last_index < snapshot.index:
            original(node, snapshot)

    original = RawNode.drop_log
    patch.setattr(RawNode, "drop_log", drop_log)


@mutant("R15", budget=200, profile="snapshots")
def a_dropped_log_does_not_begin_after_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """The store does not learn where the log begins after an installed snapshot."""
    original = RawNode.drop_log

    def drop_log(node: RawNode, snapshot: Any) -> None:
        original(node, snapshot)
        assert isinstance(node._draft, StoreWrite)
        node._draft = replace(node._draft, log_start=None)

    patch.setattr(RawNode, "drop_log", drop_log)


@mutant("R15", budget=400, profile="snapshots")
def an_older_snapshot_is_installed(patch: pytest.MonkeyPatch) -> None:
    """A delayed snapshot reverts the state and the commit index."""

    def received(node: RawNode, event: Any) -> None:
        node.snapshot = event.meta
        node.drop_log(event.meta)
        node.commit_index = event.meta.index
        node.emit(RestoreSnapshot(event.meta))
        node.respond(event.rpc, InstallSnapshotResponse(node.term, True))

    patch.setattr(raw_node, "snapshot_received", received)


@mutant("R15")
def compaction_beyond_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Compaction deletes committed entries that no snapshot contains."""

    def compact(node: RawNode, keep_from: int | None = None) -> None:
        to_index = min(node.commit_index, node.log.last_index - 1)
        if to_index >= node.log.first_index:
            node.log.compact(to_index)
            node.emit(CompactLog(to_index))

    patch.setattr(RawNode, "compact", compact)


@mutant("R15", "R10")
def a_snapshot_with_the_latest_configuration(patch: pytest.MonkeyPatch) -> None:
    """A snapshot contains the latest configuration, whose entry may come later and be truncated."""
    original = RawNode.snapshot_point

    def snapshot_point(node: RawNode, index: int) -> Any:
        latest = node.configurations
        return replace(
            original(node, index), configuration=latest.latest, configuration_index=min(index, latest.latest_index)
        )

    patch.setattr(RawNode, "snapshot_point", snapshot_point)


@mutant("R15")
def an_interrupted_snapshot_counts(patch: pytest.MonkeyPatch) -> None:
    """A node acknowledges a snapshot whose stream broke."""

    def failed(node: RawNode, event: Any) -> None:
        node.respond(event.rpc, InstallSnapshotResponse(node.term, True))

    patch.setattr(raw_node, "snapshot_receive_failed", failed)


@mutant("R15")
def the_answer_to_a_snapshot_matches_the_end_of_the_log(patch: pytest.MonkeyPatch) -> None:
    """After a snapshot, the match index becomes the leader's last index."""
    original = Replication._accepted

    def accepted(replication: Replication, sent: Sent) -> None:
        if sent.purpose is Purpose.SNAPSHOT:
            sent = sent._replace(last_index=replication._node.log.last_index)
        original(replication, sent)

    patch.setattr(Replication, "_accepted", accepted)
