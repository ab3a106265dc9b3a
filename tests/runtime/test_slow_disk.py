"""A disk that stalls or fails, on real clusters (R5, R18)."""

import asyncio
from pathlib import Path
from typing import cast

import pytest

from pyraft_lite.core.errors import LeadershipLostError, RaftError
from pyraft_lite.node import metrics
from pyraft_lite.runtime import State
from tests.runtime.raft_cluster import QUICK, SHORT, Member, WatchedStore, cluster
from tests.support.engines import chosen_engine


def disk(member: Member) -> WatchedStore:
    return cast(WatchedStore, member.store)


@pytest.mark.virtual_time
async def test_a_follower_whose_disk_stalls_still_answers_heartbeats(tmp_path: Path) -> None:
    async with cluster(tmp_path, settings=SHORT, make_store=WatchedStore) as members:
        leader = await members.leader()
        term = leader.raft.stats()["term"]
        for follower in members.followers():
            disk(follower).gate.clear()
        waiting = asyncio.create_task(leader.raft.apply(b"x"))
        await asyncio.sleep(SHORT.heartbeat_timeout * 2.5)
        assert not waiting.done(), "a quorum has not written it"
        assert leader.raft.state is State.LEADER
        assert [follower.raft.stats()["term"] for follower in members.followers()] == [term, term]
        for follower in members.followers():
            disk(follower).gate.set()
        assert (await waiting).response == 1


async def test_the_metrics_of_the_leader_count_a_follower_whose_disk_hangs_as_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metrics, "LONGEST_SILENCE", 2)
    async with cluster(tmp_path, make_store=WatchedStore) as members:
        leader = await members.leader()
        hung, _ = members.followers()
        collector = metrics.NodeMetrics(leader.raft, chosen_engine())
        registry = collector.registry()

        async def until_tolerated(failures: int) -> None:
            while registry.get_sample_value("raft_tolerated_failures") != failures:
                await leader.raft.apply(b"x")
                await asyncio.sleep(0.05)

        await until_tolerated(1)
        disk(hung).gate.clear()
        await until_tolerated(0)
        assert leader.raft.silences[hung.id] < 2, "it answers heartbeats"
        disk(hung).gate.set()
        await until_tolerated(1)
        collector.close()


@pytest.mark.virtual_time
async def test_a_leader_whose_disk_stalls_gives_up_its_leadership_and_another_commits(tmp_path: Path) -> None:
    async with cluster(tmp_path, settings=QUICK, make_store=WatchedStore) as members:
        leader = await members.leader()
        disk(leader).gate.clear()
        waiting = asyncio.create_task(leader.raft.apply(b"x"))
        await leader.until(lambda now: now.state is not State.LEADER)
        await asyncio.wait([waiting])
        others = {member.id: member for member in members.values() if member is not leader}
        successor = next(iter(others.values()))
        await successor.until(lambda now: now.leader.id in others)
        await others[successor.raft.leader.id].raft.apply(b"y")
        disk(leader).gate.set()


async def test_a_node_whose_disk_fails_stops_and_says_why(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1, make_store=WatchedStore) as members:
        node = members["node1"]
        await node.raft.read_index()  # Otherwise the failure could hit the first entry of the term.
        disk(node).fails = True
        with pytest.raises(LeadershipLostError):
            await node.raft.apply(b"x")
        await node.raft.wait_stopped()
        assert node.raft.failure == "no space left on device"
        with pytest.raises(RaftError, match="raft is already shutdown"):
            await node.raft.apply(b"y")
