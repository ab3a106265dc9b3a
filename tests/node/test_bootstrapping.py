"""Operations of RaftAdmin wait for a node that is about to elect itself, and for no other node."""

import asyncio

import pytest

from grpc_lite.client.channel import Channel
from pyraft_lite.pb.private import raft_admin_pb2 as pb
from pyraft_lite.pb.private.raft_admin_pb2_grpc import RaftAdminStub
from tests.support.sim.harness import elected, members, play_tracker, tracker

BOOTSTRAP = tracker(bootstrap=True, peers=())
EMPTY = tracker(peers=())

NOT_LEADER = "node is not the leader"


async def start(world, machine, program):
    machine.program = program
    machine.start()
    await world.wait_for(lambda: machine.raft)
    await asyncio.sleep(0.2)  # Virtual time, in which the node starts to listen.


async def operate(machine, method, timeout=60, **fields):
    """Runs an operation on this very node; returns its error."""
    async with Channel(machine.address) as channel:
        admin = RaftAdminStub(channel)
        token = await getattr(admin, method)(getattr(pb, f"{method}Request")(**fields))
        return (await admin.Await(token, timeout=timeout)).error


@pytest.mark.parametrize("method", ["AddVoter", "AddNonvoter"])
def test_a_bootstrapping_node_adds_a_server_that_starts_late(method):
    async def story(world):
        first, second = world.machines
        await start(world, first, BOOTSTRAP)
        assert not first.raft.last_index
        adding = asyncio.create_task(operate(first, method, id=second.address, address=second.address))
        await asyncio.sleep(10)
        await start(world, second, EMPTY)
        assert not await adding
        assert members(first) == {first.address: True, second.address: method == "AddVoter"}

    play_tracker(story, 2)


def test_the_only_voter_leads_at_once_after_a_restart():
    async def story(world):
        (machine,) = world.machines
        await start(world, machine, BOOTSTRAP)
        assert not await operate(machine, "Barrier")
        machine.kill()
        await start(world, machine, BOOTSTRAP)
        assert machine.raft.leader.address == machine.address
        assert not await operate(machine, "Barrier")

    play_tracker(story, 1)


def test_a_bootstrapping_node_shuts_down_at_once_and_fails_waiting_operations():
    async def story(world):
        (machine,) = world.machines
        await start(world, machine, BOOTSTRAP)
        waiting = asyncio.create_task(operate(machine, "Barrier", timeout=1))
        await asyncio.sleep(0.2)
        assert not await operate(machine, "Shutdown", timeout=1)
        assert await waiting == "raft is already shutdown"

    play_tracker(story, 1)


def test_an_operation_fails_if_the_election_takes_too_long():
    async def story(world):
        (machine,) = world.machines
        await start(world, machine, tracker(bootstrap=True, peers=(), election_timeout=100.0))
        assert await operate(machine, "Barrier") == NOT_LEADER

    play_tracker(story, 1)


@pytest.mark.parametrize("program", [EMPTY, tracker()], ids=["without peers", "with peers"])
def test_an_empty_node_that_needs_others_fails_at_once(program):
    async def story(world):
        machine = world.machines[0]
        await start(world, machine, program)
        assert await operate(machine, "Barrier", timeout=0.5) == NOT_LEADER

    play_tracker(story)


def test_a_follower_fails_at_once_with_or_without_a_leader():
    async def story(world):
        await world.form()
        leader = await elected(world)
        follower, other = world.followers
        assert await operate(follower, "RemoveServer", timeout=0.5, id=other.address) == NOT_LEADER
        leader.kill()
        other.kill()
        await world.wait_for(lambda: not follower.raft.leader.address)
        assert await operate(follower, "RemoveServer", timeout=0.5, id=other.address) == NOT_LEADER

    play_tracker(story)
