"""A replay at startup does not rewrite acknowledged data in silence (G16)."""

import asyncio
from unittest.mock import patch

import pytest

from pyraft_lite import CommandError
from pyraft_lite.objects.replica.checks.rewrites import Rewrites
from tests.support.sim.depot import Corrected, Depot, Extended
from tests.support.sim.depot_harness import elect, snapshot_error, states, status, stop, story
from tests.support.sim.divergence import converge

pytestmark = pytest.mark.usefixtures("quick_formation")


async def charge_steadily(depot):
    for _ in range(30):
        await asyncio.sleep(0.1)
        fees = await depot.charge()
    return fees


async def kill_and_upgrade(world, depot, *machines):
    for machine in machines or world.machines:
        machine.kill()
        machine.upgrade()
    await depot.order(1)
    await asyncio.sleep(5)


async def verdict(world):
    return (await status(world)).verdict


def snapshots(machine):
    return {each.name for each in (machine.directory / "snapshots").iterdir()}


@pytest.mark.parametrize("mode", ["repair", "report"])
@pytest.mark.parametrize("size", [1, 3])
def test_a_rewrite_is_degraded_until_acknowledged(size, mode):
    @story(size, Corrected.Depot, state_checks=mode)
    async def tell(world, depot):
        await charge_steadily(depot)
        await kill_and_upgrade(world, depot)
        file, first = world.leader.directory / "rewritten", await verdict(world)
        assert first.startswith("degraded")
        assert "rewritten acknowledged data: fees changed (commands: " in first
        assert "charge) in a replay up to entry" in first
        assert f'"Rewritten data"; to accept it, delete {file}' in first
        await kill_and_upgrade(world, depot)
        for machine in world.followers:
            await elect(world, machine)
            await depot.order(2)
        assert await verdict(world) == first
        file.unlink()
        await asyncio.sleep(1)
        assert (await verdict(world)).startswith("healthy")
        await kill_and_upgrade(world, depot)
        assert (await verdict(world)).startswith("healthy")

    tell()


@story(1, Corrected.Depot)
async def test_a_rewrite_of_a_large_state_is_found_among_old_checks(world, depot):
    before = snapshots(world.leader)
    await depot.fill(10_000)
    await asyncio.sleep(15)
    await depot.charge()
    await asyncio.sleep(15)
    assert len(snapshots(world.leader) - before) == 0
    await asyncio.gather(*map(depot.order, range(50)))
    await kill_and_upgrade(world, depot)
    assert "fees changed" in await verdict(world)


@story(1, Corrected.Depot)
async def test_a_rewrite_is_reported_if_its_file_cannot_be_written(world, depot):
    await charge_steadily(depot)
    with patch.object(Rewrites, "_write", side_effect=OSError):
        await kill_and_upgrade(world, depot)
    assert "to accept it, restart" in await verdict(world)


@pytest.mark.parametrize("newest", [Depot, Extended.Depot])
def test_a_faithful_replay_is_healthy(newest):
    @story(newest=newest)
    async def tell(world, depot):
        with pytest.raises(CommandError):
            await depot.migrate(1, [each.host for each in world.machines])
        await charge_steadily(depot)
        await kill_and_upgrade(world, depot)
        assert (await verdict(world)).startswith("healthy")

    tell()


@story(newest=Corrected.Depot)
async def test_a_replay_that_is_repaired_is_healthy(world, depot):
    fees = await charge_steadily(depot)
    for machine in [world.leader, *world.followers]:
        await kill_and_upgrade(world, depot, machine)
    await converge(world)
    assert [each.fees for each in states(world)] == [fees] * 3
    assert (await verdict(world)).startswith("healthy")


@story(newest=Corrected.Depot)
async def test_idle_nodes_that_are_killed_keep_their_results(world, depot):
    fees = await depot.charge()
    await asyncio.sleep(12)
    await kill_and_upgrade(world, depot)
    assert await depot.charge() == fees + 1
    assert (await verdict(world)).startswith("healthy")


@story(1)
async def test_idle_snapshots_leave_the_log_the_milestones_and_other_snapshots(world, depot):
    node = world.leader
    for number in range(3):
        await depot.order(number)
        assert not await snapshot_error(node)
    regular, milestones = snapshots(node), [*node.raft.milestones]
    for _ in range(4):
        await asyncio.gather(*map(depot.order, range(50)))
        await asyncio.sleep(12)
    assert regular < snapshots(node)
    assert len(snapshots(node)) == 4
    assert node.log_length > 200
    assert [*node.raft.milestones] == milestones
    await stop(world, node)
    assert len(regular & snapshots(node)) == 2


@story(state_checks="report")
async def test_a_diverged_node_takes_no_idle_snapshot(world, depot):
    await asyncio.sleep(12)
    before = {each: snapshots(each) for each in world.machines}
    await depot.draw(1)
    await asyncio.sleep(12)
    assert [each for each in world.machines if snapshots(each) != before[each]] == [world.leader]


@story(1)
async def test_a_large_nested_value_prevents_idle_snapshots(world, depot):
    await asyncio.sleep(12)
    before = snapshots(world.leader)
    world.leader.fsm.state.shelves[0] = [bytes(4_000_000)]
    await depot.order(1)
    await asyncio.sleep(12)
    assert snapshots(world.leader) == before


@story(1)
async def test_failed_idle_snapshots_back_off(world, depot):
    with patch.object(world.leader.fsm, "snapshot", side_effect=TypeError) as snapshot:
        await depot.order(1)
        await asyncio.sleep(100)
        assert snapshot.call_count == 3
        assert (await verdict(world)).startswith("healthy")
