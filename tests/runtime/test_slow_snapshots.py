"""A state machine whose snapshots take long delays no client while another node can lead."""

import asyncio
import threading

import pytest

from pyraft_lite.core.errors import RaftError, ShutdownError
from pyraft_lite.runtime import State
from tests.runtime.raft_cluster import Journal, cluster
from tests.support.timing import until


def make_slow(journal: Journal) -> threading.Event:
    """Makes the next snapshot wait until it is interrupted. Returns an event that is set when it has begun."""
    begun, interrupted = threading.Event(), threading.Event()

    def snapshot():
        begun.set()
        interrupted.wait()
        raise RaftError("interrupted")

    journal.snapshot_time = 1.0
    journal.interrupt_snapshot = interrupted.set
    journal.snapshot = snapshot
    return begun


async def test_a_leader_hands_over_before_a_slow_snapshot_and_a_new_leader_interrupts_its_own(tmp_path, caplog):
    caplog.set_level("INFO")
    async with cluster(tmp_path) as members:
        first = await members.leader()
        await first.raft.apply(b"one")
        begun = make_slow(first.journal)
        taking = asyncio.create_task(first.raft.snapshot())
        await asyncio.to_thread(begun.wait)
        assert first.raft.state is State.FOLLOWER
        assert "transferring leadership, since a snapshot is due" in caplog.text
        second = await members.leader()
        assert (await second.raft.apply(b"two")).response == 2  # While the snapshot goes on.
        first.elect()
        with pytest.raises(RaftError, match="interrupted"):
            await taking
        await first.until(lambda now: now.state is State.LEADER)
        assert (await first.raft.apply(b"three")).response == 3


async def test_a_leader_takes_the_snapshot_that_a_follower_waits_for_and_does_not_hand_over(tmp_path):
    async with cluster(tmp_path) as members:
        leader = await members.leader()
        leader.journal.snapshot_time = 1.0
        snapshots, term = leader.raft._snapshots, leader.raft.term
        index = (await leader.raft.apply(b"one")).index + 1
        snapshots.require(index)
        await leader.raft.apply(b"two")
        await until(lambda: snapshots.latest)
        assert (snapshots.latest.index, leader.raft.state, leader.raft.term) == (index, State.LEADER, term)


async def test_a_node_that_shuts_down_gives_up_its_snapshot(tmp_path):
    begun = threading.Event()

    class Endless:
        def persist(self, sink):
            while True:
                sink.write(b"x")
                begun.set()

    async with cluster(tmp_path, 1) as members:
        (node,) = members.values()
        await node.raft.apply(b"one")
        node.journal.snapshot = Endless
        taking = asyncio.create_task(node.raft.snapshot())
        await asyncio.to_thread(begun.wait)
        await node.raft.shutdown()
        with pytest.raises(ShutdownError):
            await taking
        assert not [*(node.directory / "snapshots").iterdir()]


async def test_a_leader_that_is_alone_takes_a_slow_snapshot(tmp_path):
    async with cluster(tmp_path, 1) as members:
        (node,) = members.values()
        await node.raft.apply(b"one")
        node.journal.snapshot_time = 1.0
        assert await node.raft.snapshot()
        assert node.raft.state is State.LEADER
