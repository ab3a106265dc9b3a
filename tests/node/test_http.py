"""What a node answers to probes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from pyraft_lite.core.configuration import Configuration, Server, Suffrage
from pyraft_lite.core.messages import Peer
from pyraft_lite.node import http
from pyraft_lite.node.services.cluster_status import StatusService
from pyraft_lite.runtime import State
from pyraft_lite.testing.processes import free_ports
from tests.node.scripted_raft import ScriptedRaft
from tests.support.engines import chosen_engine

LEADER = Peer("b", "localhost:2")
NO_MEMBER = "the leader has not made this node a member yet"


def member(state: State, disk_id: str = "", suffrage: Suffrage = Suffrage.VOTER, **status: Any) -> ScriptedRaft:
    """Returns a node that knows a leader, and is a member with the disk ``disk_id``."""
    configuration = Configuration((Server("a", "localhost:1", suffrage, disk_id),))
    return ScriptedRaft(state, LEADER, configuration=configuration, **status)


@asynccontextmanager
async def probe(raft: ScriptedRaft) -> AsyncIterator[Callable[[], Awaitable[tuple[int, str]]]]:
    """Yields a function that asks a node whether it is ready."""
    server = http.HttpServer(raft, chosen_engine(), StatusService(raft, None, None))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    await server.start(address)
    async with aiohttp.ClientSession() as client:

        async def ask() -> tuple[int, str]:
            async with client.get(f"http://{address}/readyz") as response:
                return response.status, await response.text()

        yield ask
    await server.stop()


@pytest.mark.parametrize(
    ("raft", "obstacle"),
    [
        (ScriptedRaft(State.FOLLOWER), ""),
        (ScriptedRaft(State.CANDIDATE), ""),
        (ScriptedRaft(State.CANDIDATE, last_contact=1.0), "no leader is known"),
        (ScriptedRaft(State.FOLLOWER, elections={"heartbeat timeout": 1}), "no leader is known"),
        (ScriptedRaft(State.FOLLOWER, is_removed=True), "removed from the cluster"),
        (ScriptedRaft(State.FOLLOWER, awaited_leader="localhost:2"), NO_MEMBER),
        (ScriptedRaft(State.FOLLOWER, LEADER, commit_index=1, leader_commit=1), NO_MEMBER),
        (member(State.FOLLOWER, "lost", me=Peer("a", disk_id="new"), commit_index=1, leader_commit=1), NO_MEMBER),
        (member(State.FOLLOWER, suffrage=Suffrage.STAGING, commit_index=1, leader_commit=1), NO_MEMBER),
        (member(State.FOLLOWER, suffrage=Suffrage.NONVOTER, commit_index=1, leader_commit=1), ""),
        (member(State.FOLLOWER), "the leader has not sent its commit index yet"),
        (member(State.FOLLOWER, commit_index=50, applied_index=20, leader_commit=50), ""),
        (member(State.FOLLOWER, leader_commit=50), "lacks 50 entries"),
        (member(State.FOLLOWER, commit_index=20_000, leader_commit=20_000), "lacks 20000 entries"),
        (member(State.LEADER, commit_index=20_000), "lacks 20000 entries"),
        (member(State.LEADER), ""),
        (ScriptedRaft(State.SHUTDOWN), "raft is shut down"),
    ],
)
async def test_a_node_is_ready_or_says_why_not(
    raft: ScriptedRaft, obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "CATCH_UP_TIME", 0.01)
    monkeypatch.setattr(http, "LEADER_TIME", 0)
    async with probe(raft) as ask:
        assert await ask() == ((503, obstacle) if obstacle else (200, "ok"))


async def test_a_node_first_waits_for_a_leader_to_find_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise an update would stop the next node before this one has caught up."""
    monkeypatch.setattr(http, "CATCH_UP_TIME", 0.01)
    async with probe(ScriptedRaft(State.CANDIDATE)) as ask:
        assert await ask() == (503, "waits for a leader")


async def test_a_follower_that_receives_entries_is_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    """It always lacks the latest ones."""
    monkeypatch.setattr(http, "CATCH_UP_TIME", 60)
    monkeypatch.setattr(http, "CHECKS", 6000)
    raft = member(State.FOLLOWER, commit_index=10, leader_commit=20)
    async with probe(raft) as ask:
        answer = asyncio.create_task(ask())
        while not answer.done():
            await asyncio.sleep(0.01)
            raft.commit_index += 1
            raft.leader_commit += 1
        assert await answer == (200, "ok")
