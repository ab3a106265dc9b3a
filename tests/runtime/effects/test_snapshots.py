"""The log of a node stays short: snapshots are taken when it is long, failed ones are repeated, and compaction goes on
after a restart."""

import asyncio
import gc
import weakref
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from time import monotonic, time
from unittest.mock import Mock

import pytest

from pyraft_lite.core import raw_node
from pyraft_lite.core.errors import RaftError, StorageError
from pyraft_lite.node.services.cluster_status import StatusService
from pyraft_lite.runtime import State
from pyraft_lite.runtime.effects import snapshots
from pyraft_lite.runtime.effects.writer import Writer
from pyraft_lite.runtime.interfaces import fsm
from pyraft_lite.runtime.interfaces.guard import DivergedError
from pyraft_lite.runtime.machine.fsm_runner import ENTRY_COST
from pyraft_lite.storage.journaled_store import RESERVE_BYTES
from tests.runtime.raft_cluster import SHORT, STEADY, Journal, JournalSnapshot, Member, cluster

LIMIT = 100_000
NEVER = {"snapshot_interval": 3600.0, "snapshot_threshold": 1}


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(snapshots, "MIN_LOG_BYTES", LIMIT)
    monkeypatch.setattr(snapshots, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(snapshots, "RETRY_PAUSE", 0.01)


async def until_snapshot(member: Member, last_index: int = 0) -> None:
    while not any(each.index >= last_index for each in member.snapshots.list()):  # noqa: ASYNC110 - no event reports it
        await asyncio.sleep(0.01)


async def test_a_long_log_makes_a_snapshot_due(tmp_path):
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        for _ in range(4):
            await node.raft.apply(bytes(LIMIT // 5))
        await asyncio.sleep(0.1)  # A snapshot that is due would be taken now.
        assert not node.snapshots.list()
        await node.stop()
        await node.start()
        node.elect()
        await node.until(lambda now: now.state is State.LEADER)
        for _ in range(3):
            await node.raft.apply(bytes(LIMIT // 5))
        await until_snapshot(node)


async def test_small_entries_count_for_the_time_that_they_take(tmp_path):
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply_all([b"x"] * (LIMIT // ENTRY_COST * 5 // 4))
        await until_snapshot(node)


async def test_a_log_shorter_than_its_snapshot_stays(tmp_path):
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(bytes(4 * LIMIT))
        await until_snapshot(node)
        await node.raft.apply(bytes(3 * LIMIT))
        await asyncio.sleep(0.1)  # A snapshot that is due would be taken now.
        (first,) = node.snapshots.list()
        last = await node.raft.apply(bytes(3 * LIMIT))
        await until_snapshot(node, last.index)
        assert first.size < node.snapshots.list()[0].size


async def test_a_slow_leader_takes_its_snapshot_last(tmp_path):
    async with cluster(tmp_path, **NEVER) as members:
        leader = await members.leader()
        leader.journal.snapshot_time = 0.1
        await leader.raft.apply(bytes(LIMIT * 13 // 10))
        for follower in members.followers():
            await until_snapshot(follower)
        assert not leader.snapshots.list()
        assert leader.raft.state is State.LEADER
        began = monotonic()
        await leader.raft.apply(bytes(LIMIT * 3 // 10))
        await until_snapshot(leader)
        assert monotonic() - began >= 1.0, "a log that is long at once lets the others go first, too"
        assert leader.raft.state is State.FOLLOWER


async def test_a_failed_snapshot_is_repeated_soon_and_then_less_often(tmp_path, monkeypatch):
    attempts = []
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(b"x")
        snapshot = node.journal.snapshot

        def fail_three_times():
            attempts.append(monotonic())
            if len(attempts) < 4:
                raise OSError("no room")
            return snapshot()

        node.journal.snapshot = fail_three_times
        with pytest.raises(RaftError, match="no room"):
            await node.raft.snapshot()
        await until_snapshot(node)
        pauses = [after - before for before, after in pairwise(attempts)]
        assert all(pause >= least for pause, least in zip(pauses, (0.01, 0.02, 0.04), strict=True))
        await asyncio.sleep(0.2)  # A further attempt would be made now.
        assert len(attempts) == 4


@pytest.mark.parametrize("kind", [ValueError, StopIteration, SystemExit, asyncio.CancelledError])
@pytest.mark.parametrize("method", ["snapshot", "persist"])
async def test_a_failure_is_known_until_a_snapshot_succeeds(tmp_path, monkeypatch, kind, method):
    monkeypatch.setattr(snapshots, "RETRY_PAUSE", 3600)
    monkeypatch.setattr(fsm, "logger", Mock())  # pytest-xdist cannot send a log with a surrogate.

    class Broken:
        def persist(self, sink):
            raise kind("two\nlines \udcff")

    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(b"x")
        assert (node.raft.snapshot_time, node.raft.snapshot_error) == (None, "")
        snapshot = node.journal.snapshot
        node.journal.snapshot = Broken if method == "persist" else partial(Broken().persist, None)
        with pytest.raises(RaftError, match=kind.__name__):
            await node.raft.snapshot()
        reported = StatusService(node.raft, None, None).node().snapshot_error
        assert reported.endswith(f": {kind.__name__}; see the node's log")  # Its text may quote the state.
        node.journal.snapshot = snapshot
        began = time()
        await node.raft.snapshot()
        assert node.raft.snapshot_error == ""
        assert began - 0.01 <= node.raft.snapshot_time <= time()


@pytest.mark.parametrize("answers", [[DivergedError], [None, DivergedError]], ids=["before freezing", "meanwhile"])
async def test_a_state_that_has_diverged_is_not_stored(tmp_path, monkeypatch, answers):
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(b"x")
        monkeypatch.setattr(node.raft.guard, "allow_snapshot", allow := Mock(side_effect=answers))
        with pytest.raises(DivergedError):
            await node.raft.snapshot()
        assert (node.snapshots.list(), allow.call_count) == ([], len(answers))


async def test_a_snapshot_whose_persist_fails_leaves_no_file(tmp_path, monkeypatch):
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(b"x")
        monkeypatch.setattr(JournalSnapshot, "persist", Mock(side_effect=KeyError))
        with pytest.raises(RaftError):
            await node.raft.snapshot()
        assert list((node.directory / "snapshots").iterdir()) == []


@pytest.mark.parametrize("kind", [StorageError, ValueError])
async def test_a_failed_snapshot_frees_the_frozen_state_at_once(tmp_path, monkeypatch, kind):
    class Frozen:
        def persist(self, sink):
            raise kind("no room")

    def freeze():
        state = Frozen()
        states.append(weakref.ref(state))
        return state

    states = []
    monkeypatch.setattr(fsm.logger, "disabled", True)  # pytest keeps what is logged.
    async with cluster(tmp_path, 1, **NEVER) as members:
        (node,) = members.values()
        await node.raft.apply(b"x")
        node.journal.snapshot = freeze
        gc.disable()
        try:
            with suppress(RaftError):
                await node.raft.snapshot()
            (state,) = states
            async with asyncio.timeout(30):
                while state() is not None:  # noqa: ASYNC110 - the thread that failed releases it a moment later
                    await asyncio.sleep(0.01)
        finally:
            gc.enable()


@pytest.mark.virtual_time
async def test_the_leader_knows_why_a_member_receives_no_snapshot(tmp_path):
    async with cluster(tmp_path, 3, replace(SHORT, trailing_logs=0), **NEVER) as members:
        leader = await members.leader()
        follower = members.followers()[0]
        await follower.stop()
        await leader.raft.apply(b"x")
        await leader.raft.snapshot()
        (state,) = leader.directory.glob("snapshots/*/state.bin")
        state.write_bytes(b"damaged")
        await follower.start()
        while not leader.raft.snapshot_transfer_errors:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.01)
        assert "is corrupt" in leader.raft.snapshot_transfer_errors[follower.id]
        await leader.raft.apply(b"y")
        await leader.raft.snapshot()
        while leader.raft.snapshot_transfer_errors:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert follower.snapshots.list()


async def test_a_compaction_that_a_stop_interrupts_continues_after_the_start(tmp_path, monkeypatch):
    settings = replace(STEADY, trailing_logs=5)
    async with cluster(tmp_path, 1, settings) as members:
        (node,) = members.values()
        with monkeypatch.context() as stopped:
            stopped.setattr(Writer, "compact", lambda *_: None)
            last = (await node.raft.apply_all([b"x"] * 100))[-1]
            await node.raft.snapshot()
            assert node.store.log_start().index == 0
            await node.stop()
        await node.start()
        while node.store.log_start().index < last.index - 5:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.01)


@pytest.mark.virtual_time
async def test_large_entries_are_deleted_and_a_lagging_follower_catches_up(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "MIN_LOG_BYTES", 10**9)
    monkeypatch.setattr(Journal, "snapshot", lambda journal: JournalSnapshot(journal.commands[-1]))  # A small state.
    async with cluster(tmp_path, 3, SHORT, **NEVER) as members:
        leader = await members.leader()
        follower = members.followers()[0]
        await follower.stop()
        await leader.raft.apply_all([bytes(LIMIT)] * 20)
        await leader.raft.snapshot()
        assert leader.store.log_start().index == 0
        last = await leader.raft.apply(b"last")
        monkeypatch.setattr(raw_node, "TRAILING_BYTES", 3 * LIMIT)
        await leader.raft.snapshot()
        await follower.start()
        await follower.until_applied(last.index)
        assert follower.journal.commands == [b"last"]
        assert leader.store.log_start().index == last.index - 3


async def test_large_entries_from_before_a_restart_are_deleted_and_their_space_is_freed(tmp_path, monkeypatch):
    monkeypatch.setattr(raw_node, "TRAILING_BYTES", 3_500_000)
    monkeypatch.setattr(Journal, "snapshot", lambda journal: JournalSnapshot(b"small"))
    async with cluster(tmp_path, 1, replace(STEADY, trailing_logs=10240)) as members:
        (node,) = members.values()
        last = (await node.raft.apply_all([bytes(1_000_000)] * 30))[-1]
        await node.raft.snapshot()
        await node.stop()
        before = (node.directory / "data.mdb").stat().st_size
        node.settings = STEADY
        for _ in range(2):  # The first start deletes the entries, and the second one rewrites the file.
            await node.start()
            await node.stop()
        assert node.store.log_start().index == last.index - 3
        assert (node.directory / "data.mdb").stat().st_size < RESERVE_BYTES + 4_000_000 < before
