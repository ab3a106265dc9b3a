"""R21: a server or an address enters the configuration only if the right node answers there."""

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from pyraft_lite.core.errors import CatchUpError, ConfigurationError, LeadershipLostError, NotLeaderError
from pyraft_lite.runtime import State
from pyraft_lite.testing.processes import free_ports
from tests.runtime.raft_cluster import SHORT, Member, Members, cluster


def new_address() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


@contextlib.asynccontextmanager
async def running(member: Member, *, bootstrap: bool = False) -> AsyncIterator[Member]:
    """A node beside the cluster."""
    await member.start(bootstrap=bootstrap)
    try:
        yield member
    finally:
        await member.stop()


async def add_voter(members: Members, member: Member) -> Member:
    """Adds a voter, or changes its address; again if the start of a node has just cost the leader its lease."""
    while True:
        leader = await members.leader()
        with contextlib.suppress(NotLeaderError, LeadershipLostError):
            await leader.raft.add_voter(member.id, member.address)
            return leader


async def test_an_address_where_another_server_answers_is_refused(tmp_path: Path) -> None:
    async with cluster(tmp_path, 2) as members:
        leader, other = await members.leader(), members.followers()[0]
        before = leader.raft.configuration
        for member in (leader, other):
            alias = member.address.replace("127.0.0.1", "localhost")
            for add in (leader.raft.add_voter, leader.raft.add_nonvoter):
                refusal = f"^{alias} belongs to {member.id} of cluster one, not to newcomer of cluster one$"
                with pytest.raises(ConfigurationError, match=refusal):
                    await add("newcomer", alias)
        assert leader.raft.configuration == before


async def test_a_voter_does_not_move_to_an_address_where_nobody_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyraft_lite.runtime.effects.identity.START_TIME", 0)
    async with cluster(tmp_path, 2) as members:
        leader, other = await members.leader(), members.followers()[0]
        before = leader.raft.configuration
        for add in (leader.raft.add_voter, leader.raft.add_nonvoter):
            with pytest.raises(CatchUpError, match=r"cannot be reached: .*; the configuration is unchanged$"):
                await add(other.id, new_address())
        assert leader.raft.configuration == before
        await leader.raft.apply(b"the cluster still works")


async def test_a_voter_that_moves_with_its_data_stays_a_voter(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "raft")
    async with cluster(tmp_path) as members:
        moving = members.followers()[0]
        await moving.stop()
        moving.address = new_address()
        await moving.start()
        leader = await add_voter(members, moving)
        assert "command=DemoteVoter" not in caplog.text
        await members.until_equal((await leader.raft.apply(b"x")).index)


async def test_an_empty_node_takes_the_place_of_a_voter_as_a_nonvoter_first(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "raft")
    async with cluster(tmp_path) as members:
        lost = members.followers()[0]
        await lost.stop()
        shutil.rmtree(lost.directory)
        lost.address = new_address()
        await lost.start()
        leader = await add_voter(members, lost)
        assert f"Suffrage:Staging ID:{lost.id}" in caplog.text
        assert leader.raft.configuration.is_voter(lost.id)
        await members.until_equal((await leader.raft.apply(b"x")).index)


@pytest.mark.virtual_time
async def test_an_empty_node_does_not_replace_a_voter_that_the_quorum_needs(tmp_path: Path) -> None:
    async with cluster(tmp_path, settings=SHORT) as members:
        leader, (needed, dead) = await members.leader(), members.followers()
        before = leader.raft.configuration
        async with running(Member(needed.id, new_address(), tmp_path / "empty")) as empty:
            await dead.stop()
            await asyncio.sleep(leader.settings.leader_lease_timeout)  # From now on the leader takes it for dead.
            with pytest.raises(ConfigurationError, match=r"^no quorum of the remaining voters is alive "):
                await leader.raft.add_voter(empty.id, empty.address)
        assert leader.raft.configuration == before
        await leader.raft.apply(b"the cluster still works")


async def test_a_node_of_another_cluster_is_refused(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1) as members:
        leader = await members.leader()
        stranger = Member("node2", new_address(), tmp_path / "stranger", cluster_id="two")
        async with running(stranger, bootstrap=True):
            for add in (leader.raft.add_voter, leader.raft.add_nonvoter):
                refusal = f"^{stranger.address} belongs to node2 of cluster two, not to node2 of cluster one$"
                with pytest.raises(ConfigurationError, match=refusal):
                    await add("node2", stranger.address)
        assert [server.id for server in leader.raft.configuration] == [leader.id]


async def test_a_member_that_was_bootstrapped_again_stays_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with cluster(tmp_path) as members:
        lost = members.followers()[0]
        await lost.stop()
        shutil.rmtree(lost.directory)
        lost.cluster_id = "two"
        await lost.start(bootstrap=True)
        lost.elect()
        await lost.until(lambda now: now.state is State.LEADER)
        await lost.raft.apply(b"of the new cluster")
        await (await members.leader()).raft.apply(b"of the old cluster")
        while "request of another cluster" not in caplog.text:  # noqa: ASYNC110 - nothing else tells of it
            await asyncio.sleep(0.01)
        assert lost.raft.state is State.LEADER
        assert lost.journal.commands == [b"of the new cluster"]


async def test_a_voter_may_be_added_while_it_starts(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1) as members:
        leader, starting = await members.leader(), Member("late", new_address(), tmp_path / "late")
        asked = asyncio.Event()

        def disconnect(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.close()
            asked.set()

        host, port = starting.address.split(":")
        async with await asyncio.start_server(disconnect, host, int(port)):
            adding = asyncio.create_task(leader.raft.add_voter(starting.id, starting.address))
            await asked.wait()
        async with running(starting):
            await adding
            assert leader.raft.configuration.is_voter(starting.id)
