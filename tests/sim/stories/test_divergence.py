"""Nodes that diverge are found and repaired, and the right state wins (G12 to G16)."""

import asyncio
from contextlib import nullcontext, suppress
from functools import partial
from unittest.mock import patch

import msgspec
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.status import CallError
from pyraft_lite import CommandError, OutcomeUnknownError
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.node.node import STOP_TIMEOUT
from pyraft_lite.objects.codec.arguments import NO_ARGUMENTS
from pyraft_lite.objects.messages import Check, ClusterVersion, Digests, Member, Watch
from pyraft_lite.objects.server import serving
from pyraft_lite.objects.server.checks import comparison
from pyraft_lite.objects.server.checks.comparison import Comparison
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.pb import raft_admin_pb2
from pyraft_lite.pb.raft_admin_pb2_grpc import RaftAdminStub
from pyraft_lite.pb.raft_status_pb2 import ClusterRequest, ClusterResponse
from pyraft_lite.pb.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.runtime.guard import Outcome
from pyraft_lite.runtime.snapshots import Snapshots
from pyraft_lite.storage import JournaledStore
from pyraft_lite.storage.backups import open_backup
from pyraft_lite.testing.simulation import play
from tests.sim import repacked_depot
from tests.sim.depot import Corrected, Depot, Extended
from tests.sim.divergence import contents, converge, outcome
from tests.sim.stories.harness import changed, elected, operate, remove


def program(kind=Depot, **changes):
    return changed(partial(serving.run, kind), **{"snapshot_interval": 10_000.0, "apply_on_loop": True} | changes)


def story(size=3, newest=Depot, **changes):
    """Makes a test of a story that receives a formed cluster and a client."""

    def decorate(tell):
        def test():
            async def run(world):
                await world.form()
                async with Depot.connect(world.target, timeout=30) as depot:
                    await depot.order(0)
                    await converge(world)
                    await tell(world, depot)

            assert not play(run, [program(**changes), program(newest, **changes)], size).loop.errors

        return test

    return decorate


def states(world):
    return [each.fsm.state for each in world.machines if each.process.is_alive]


def findings(machine):
    return machine.raft.guard.findings()


def saved_states(machine):
    found = []
    for file in sorted((machine.directory / "diverged").iterdir()):
        restored = ObjectMachine(Depot)
        with open_backup(file) as (_, state):
            restored.restore(state)
        found.append(restored.state)
    return found


async def status(world):
    async with Channel(world.leader.address) as channel:
        return await RaftStatusStub(channel).Cluster(ClusterRequest(), timeout=5)


async def snapshot_error(machine):
    async with Channel(machine.address) as channel:
        admin = RaftAdminStub(channel)
        return (await admin.Await(await admin.Snapshot(raft_admin_pb2.SnapshotRequest()))).error


async def stop(world, *machines):
    for machine in machines:
        machine.process.parts["node"].stop()
    await world.wait_for(lambda: not any(each.process.is_alive for each in machines))


async def elect(world, machine):
    """Lets a node win an election, without the checks of a leader that steps down."""
    with patch.object(world.leader.raft.guard, "stepping_down", nullcontext):
        assert not await operate(world.target, "LeadershipTransferToServer", id=machine.address)


def unable_to_load(machine):
    return patch.object(machine.fsm, "load", side_effect=ValueError("unknown field"))


async def known_damage(world, machine):
    machine.fsm.state.vault.append("damage")
    await world.wait_for(lambda: outcome(machine) is Outcome.DIFFERENT)


# -- G12: differences are found ---------------------------------------------------------------------------------------


@story()
async def test_followers_take_the_result_that_the_client_got(world, depot):
    before = world.leader.raft.last_index
    ticket = await depot.draw(1)
    index = world.leader.raft.last_index
    await depot.order(1)
    await converge(world)
    assert [each.tickets for each in states(world)] == [{1: ticket}] * 3
    assert not world.leader.differences
    for follower in world.followers:
        (found,) = follower.differences
        assert (found.fields, found.commands) == (["tickets"], ["order", "draw"])
        assert before - 2 <= found.first <= index < found.last
        assert found.resolution.startswith("repaired with the state of")
        (saved,) = saved_states(follower)
        assert saved.tickets[1] != ticket


def test_digests_count_only_in_the_term_of_their_check():
    leader, follower = (Comparison(ObjectMachine(Depot), "repair", lambda: 0) for _ in range(2))
    leader._machine.state.vault.append("damage")

    def apply(node, index, term, entry):
        node._machine.apply(Entry(index, term, EntryType.COMMAND, msgspec.msgpack.encode(entry)))

    for check, term in ((1, 2), (3, 1)):
        assert follower.difference is None
        for node in (leader, follower):
            apply(node, check, 1, Check(1000, None))
        apply(follower, check + 1, term, Digests(check, msgspec.msgpack.encode(leader.slice_at(check)), leader.release))
    assert follower.difference.fields == ["vault"]


@story()
async def test_an_idle_cluster_writes_nothing(world, depot):
    await asyncio.sleep(3)
    before = world.leader.raft.last_index
    await asyncio.sleep(20)
    assert world.leader.raft.last_index == before


@story()
async def test_a_follower_that_cannot_store_checks_asks_for_none(world, depot):
    follower, has_room = world.followers[0], JournaledStore.has_room
    await stop(world, follower)
    with patch.object(JournaledStore, "has_room", lambda x: x is not follower.process.parts["store"] and has_room(x)):
        follower.start()
        await asyncio.sleep(5)
        before = world.leader.raft.last_index
        await asyncio.sleep(20)
        assert world.leader.raft.last_index == before


@story()
async def test_an_idle_follower_notices_its_damage_and_spares_the_leader(world, depot):
    await asyncio.sleep(3)
    damaged, intact = world.followers
    damaged.fsm.state.vault.append("damage")
    await converge(world)
    assert [each.vault for each in states(world)] == [[]] * 3
    (found,) = damaged.differences
    assert found.text.endswith("without a command")
    assert found.resolution == f"repaired with the state of {intact.address}"


@story()
async def test_a_key_that_a_query_adds_reaches_all_nodes(world, depot):
    await asyncio.sleep(3)
    await depot.count(7)
    await converge(world)
    assert [each.stock for each in states(world)] == [{7: 0}] * 3
    assert "a query" in world.followers[0].differences[0].text


@story(newest=Extended.Depot)
async def test_a_field_that_the_leader_lacks_is_not_compared_but_the_others_are(world, depot):
    upgraded = world.followers[0]
    upgraded.upgrade()
    await world.wait_for(lambda: outcome(upgraded) and "notes" in findings(upgraded).reason)
    assert outcome(upgraded) is Outcome.NOT_COMPARED
    ticket = await depot.draw(1)
    await world.wait_for(lambda: [each.tickets for each in states(world)] == [{1: ticket}] * 3)


@story()
async def test_a_round_of_many_slices_survives_transfers(world, depot):
    await depot.fill(8000)
    await converge(world)
    await world.wait_for(lambda: all(each.raft.guard.comparison.is_unchanged for each in world.machines))
    await depot.order(1)
    await world.wait_for(lambda: world.leader.raft.guard.comparison.walk)
    started = world.leader.raft.guard.comparison.walk.index
    assert not await operate(world.target, "LeadershipTransfer")
    await world.wait_for(lambda: all(findings(each).index >= started for each in world.machines))
    assert {(findings(each).index, outcome(each)) for each in world.machines} == {(started, Outcome.EQUAL)}


@story()
async def test_a_start_skips_old_checks_but_not_the_last(world, depot):
    await depot.fill(300)
    for number in range(1, 100):
        await depot.order(number)
        await asyncio.sleep(1)
    await depot.draw(1)
    follower = world.followers[0]
    with unable_to_load(follower):
        await world.wait_for(lambda: outcome(follower) is Outcome.DIFFERENT)
        for number in range(3):  # Each write also records the previous commit index.
            await depot.order(100 + number)
            await asyncio.sleep(1)
        for machine in world.machines:
            machine.kill()
    with patch.object(comparison.Round, "advance", autospec=True, side_effect=comparison.Round.advance) as advance:
        follower.start()
        await world.wait_for(lambda: outcome(follower) is Outcome.DIFFERENT)
    assert advance.call_count < 50


@story(state_checks="report")
async def test_report_changes_nothing(world, depot):
    await depot.draw(1)
    await asyncio.sleep(30)
    assert len({*map(contents, world.machines)}) == 3
    assert [outcome(each) for each in world.followers] == [Outcome.DIFFERENT] * 2
    assert (await status(world)).health == ClusterResponse.DEGRADED
    assert not await snapshot_error(world.followers[0])
    for state in states(world):
        state.tickets.clear()
    await converge(world)


def test_off_writes_no_checks_and_never_says_equal():
    async def tell(world):
        await world.form()
        async with Depot.connect(world.target) as depot:
            await depot.draw(1)
            before = world.leader.raft.last_index
            await asyncio.sleep(10)
            assert world.leader.raft.last_index == before
            assert {*map(outcome, world.machines)} == {Outcome.NOT_COMPARED}
            with pytest.raises(CommandError, match="interrupted"):
                await depot.migrate(1, [each.host for each in world.machines])
            await world.wait_for(lambda: len({*map(contents, world.machines)}) == 1)

    assert not play(tell, [program(state_checks="off")]).loop.errors


# -- G13: a repair loses nothing --------------------------------------------------------------------------------------


@story()
async def test_a_repaired_node_has_the_responses_of_the_leader(world, depot):
    await depot.draw(1)
    await converge(world)
    assert len({each.snapshot for each in world.machines}) == 1


@story()
async def test_commands_run_once_across_repairs_which_back_off(world, depot):
    async def order(first):
        for number in range(first, first + 150):
            await depot.order(number)
            await asyncio.sleep(0.008)

    async def fetch_slowly(fetch, *arguments, **keywords):
        found = await fetch(*arguments, **keywords)
        await asyncio.sleep(0.1)
        return found

    for follower in world.followers:
        repair = follower.raft.guard._repair
        repair._fetch = partial(fetch_slowly, repair._fetch)
    for number in range(1, 4):
        await depot.draw(number)
        await asyncio.gather(order(1000 * number), order(1000 * number + 150))
    await converge(world)
    assert [{*each.orders.values()} for each in states(world)] == [{1}] * 3
    assert len(world.leader.fsm.state.orders) == 901
    assert not [x for each in world.followers for x in each.differences if "orders" in x.fields]


@story()
async def test_a_node_that_keeps_diverging_keeps_three_backups(world, depot):
    for number in range(120):
        await depot.draw(number)
        await asyncio.sleep(0.5)
    follower = world.followers[0]
    assert 4 < findings(follower).count < 12
    first, *latest = saved_states(follower)
    assert len(first.tickets) < 5
    assert [len(each.tickets) > 30 for each in latest] == [True, True]


@story()
async def test_a_node_whose_repair_fails_keeps_its_state_and_stores_no_snapshot(world, depot):
    follower = world.followers[0]
    with unable_to_load(follower):
        await known_damage(world, follower)
        await world.wait_for(lambda: follower.differences[0].obstacle)
        await depot.order(1)
        await world.wait_for(lambda: 1 in follower.fsm.state.orders)
        assert follower.fsm.state.vault == ["damage"]
        assert "differs" in await snapshot_error(follower)
        assert not findings(follower).is_ready
        found = await status(world)
        assert found.health == ClusterResponse.DEGRADED
        assert all(each in found.verdict for each in (follower.address, "vault", "unknown field"))
        error = await operate(world.target, "LeadershipTransferToServer", id=follower.address)
        assert f"{follower.address} differs" in error
        assert not [*(follower.directory / "snapshots").iterdir()]
    await converge(world)
    assert findings(follower).is_ready
    follower.kill()
    follower.start()
    await converge(world)
    assert len(follower.differences) == 1


@story()
async def test_a_repair_is_abandoned_when_the_leader_changes(world, depot):
    leader, (damaged, other) = world.leader, world.followers
    damaged.fsm.state.vault.append("damage")
    fetched, released = asyncio.Event(), asyncio.Event()
    skip_to = damaged.raft._fsm.skip_to

    async def skip_later(*arguments):
        fetched.set()
        await released.wait()
        await skip_to(*arguments)

    with patch.object(damaged.raft._fsm, "skip_to", skip_later):
        await fetched.wait()
        await elect(world, other)
        await elected(world, leader)
        await depot.order(1)
        with unable_to_load(damaged):
            released.set()
            await asyncio.sleep(0.5)
            assert damaged.fsm.state.vault == ["damage"]
    await converge(world)


@story(newest=Extended.Depot)
async def test_a_node_that_lacks_a_field_is_no_source(world, depot):
    old, (first, second) = world.leader, world.followers
    first.upgrade()
    await asyncio.sleep(5)
    assert not await operate(world.target, "LeadershipTransferToServer", id=first.address)
    await depot.order(1)
    first.fsm.state.notes.append("as if by a changed command")
    second.upgrade()
    await asyncio.sleep(30)
    assert second.fsm.state.notes == first.fsm.state.notes != []
    assert (len(second.differences), old.differences) == (1, [])


def test_a_node_is_repaired_while_clients_fill_the_leader():
    async def watch(address):
        with suppress(CallError):
            async with Channel(address) as channel:
                request = msgspec.msgpack.encode(Watch(0, "labels", NO_ARGUMENTS))
                async for _ in channel.unary_stream("/Depot/Watch")(request):
                    pass

    @story()
    async def tell(world, depot):
        await depot.draw(1)
        watchers = [asyncio.create_task(watch(world.leader.address)) for _ in range(16)]
        await converge(world)
        assert any(each.done() for each in watchers), "the leader had room"

    with patch("grpc_lite.server.server.connection_limit", lambda: 16):
        tell()


# -- G14: a node that differs does not win ----------------------------------------------------------------------------


@story()
async def test_a_new_leader_yields_to_a_majority(world, depot):
    damaged = world.followers[0]
    await depot.order(1)
    damaged.fsm.state.orders[0] = 2
    await elect(world, damaged)
    await depot.order(2)
    await converge(world)
    assert [each.orders[0] for each in states(world)] == [1] * 3
    assert "outvoted" in damaged.differences[0].text


@story()
async def test_a_new_leader_without_an_ally_yields_to_a_node_with_the_logged_digests(world, depot):
    leader, damaged = world.leader, world.followers[0]
    with patch.object(leader.raft.guard._rounds, "lead"):
        await depot.order(1)
        damaged.fsm.state.vault.append("damage")
        leader.raft.guard.compare = lambda _: asyncio.Event().wait()  # As if it had crashed.
        await elect(world, damaged)
    leader.kill()
    await depot.order(2)
    await converge(world)
    assert [each.vault for each in states(world)] == [[]] * 2


@story()
async def test_a_new_leader_that_differs_yields_to_a_single_node(world, depot):
    leader, (damaged, intact) = world.leader, world.followers
    with unable_to_load(damaged):
        await known_damage(world, damaged)
        await depot.order(1)
        await elect(world, damaged)
        leader.kill()
        await depot.order(2)
    assert world.leader is intact
    await converge(world)
    assert [each.vault for each in states(world)] == [[]] * 2


@story()
async def test_nodes_that_are_known_to_differ_form_no_majority(world, depot):
    leader, followers = world.leader, world.followers
    with unable_to_load(followers[0]), unable_to_load(followers[1]):
        for follower in followers:
            await known_damage(world, follower)
        await elect(world, followers[0])
        async with asyncio.timeout(2):
            await depot.order(1)
    assert world.leader is leader
    await converge(world)
    assert [each.vault for each in states(world)] == [[]] * 3


@story()
async def test_a_new_leader_yields_to_a_node_with_fewer_wrong_fields(world, depot):
    leader, (corrupt, other) = world.leader, world.followers
    with unable_to_load(corrupt), unable_to_load(other):
        await depot.draw(1)
        await known_damage(world, corrupt)
        await depot.order(1)
        await asyncio.sleep(3)
        await elect(world, corrupt)
        leader.kill()
        await depot.order(2)
    await converge(world)
    assert [each.vault for each in states(world)] == [[]] * 2


@story(newest=Corrected.Depot)
async def test_an_old_release_that_is_outvoted_does_not_stall_the_rollout(world, depot):
    old, followers = world.leader, world.followers
    for follower in followers:
        follower.upgrade()
        await asyncio.sleep(5)
    assert not await operate(world.target, "LeadershipTransferToServer", id=followers[0].address)
    await asyncio.sleep(5)
    with unable_to_load(old), patch.object(world.leader.raft.guard._rounds, "lead"):
        await depot.charge()
        await elect(world, old)
        await depot.order(1)
        assert [each.is_rollout for each in old.differences] == [True]
        assert (await status(world)).health == ClusterResponse.HEALTHY


def test_an_interruption_is_reported_while_a_member_is_too_old_for_repairs():
    def member(node, version, *others):
        return Member(node, ClusterVersion.TIMERS if node.startswith("10.0.0.3") else version, *others)

    async def tell(world):
        await world.form()
        async with Depot.connect(world.target) as depot:
            await asyncio.sleep(3)
            with pytest.raises(CommandError):
                await depot.wait([each.host for each in world.machines])
            await asyncio.sleep(10)
            await depot.order(1)
        assert "0.12 on all members" in (await status(world)).verdict
        assert all(findings(each).is_ready for each in world.machines)
        assert not await snapshot_error(world.leader)

    with patch.object(serving, "Member", member):
        assert not play(tell, [program()]).loop.errors


@story(size=1)
async def test_a_single_node_reports_a_different_replay_once(world, depot):
    (node,) = world.machines
    await depot.draw(1)
    await asyncio.sleep(3)
    for _ in range(2):
        node.kill()
        node.start()
        await depot.order(1)
        await asyncio.sleep(3)
    (found,) = node.differences
    assert found.resolution.startswith("kept")
    assert (await status(world)).health == ClusterResponse.HEALTHY


@story()
async def test_all_nodes_take_the_state_of_a_leader_that_interrupted_a_command(world, depot):
    for slow in (world.machines, world.followers[:1]):
        with suppress(CommandError):
            await depot.migrate(len(slow), [each.host for each in slow])
        await converge(world)
    assert [each.steps for each in states(world)] == [{3: world.leader.host, 1: "done"}] * 3


@story()
async def test_an_interruption_that_no_digest_shows_reaches_a_node_that_was_down(world, depot):
    slow, fast = [world.leader, world.followers[0]], world.followers[1]
    fast.kill()
    with pytest.raises(CommandError):
        await depot.wait([each.host for each in slow])
    await converge(world)
    fast.start()
    await converge(world)
    assert len({each.snapshot for each in world.machines}) == 1, "the sessions differ"


@story()
async def test_a_node_that_interrupted_what_the_leader_finished_never_wins(world, depot):
    leader, followers = world.leader, world.followers
    with unable_to_load(followers[0]), unable_to_load(followers[1]):
        await depot.migrate(1, [each.host for each in followers])
        await asyncio.sleep(3)
        leader.kill()
    with pytest.raises((OutcomeUnknownError, TimeoutError)):
        await depot.order(1)
    assert "--max_command_time" in (await status(world)).verdict
    leader.start()
    await depot.order(2)
    await converge(world)
    assert [each.steps for each in states(world)] == [{1: "done"}] * 3


# -- G15, G16: a node that stops leaves its state ---------------------------------------------------------------------


async def transfer(world, _):
    assert not await operate(world.target, "LeadershipTransfer")


@pytest.mark.parametrize("step_down", [stop, transfer, remove])
def test_a_leader_that_steps_down_leaves_its_state(step_down):
    @story()
    async def tell(world, depot):
        leader = world.leader
        for number in range(2):  # The second difference meets the backoff.
            await converge(world)
            ticket = await depot.draw(number)
        await step_down(world, leader)
        leader.kill()
        await depot.order(1)
        await converge(world)
        assert [each.tickets[1] for each in states(world)] == [ticket] * 2

    tell()


@story()
async def test_a_stop_during_a_transfer_leaves_the_state(world, depot):
    leader = world.leader
    ticket = await depot.draw(1)
    transferring = asyncio.create_task(operate(world.target, "LeadershipTransfer"))
    while leader.raft.guard.leadership.is_open:  # noqa: ASYNC110 - no event reports it
        await asyncio.sleep(0.0005)
    await stop(world, leader)
    await asyncio.gather(transferring, return_exceptions=True)
    await depot.order(1)
    await converge(world)
    assert [each.tickets[1] for each in states(world)] == [ticket] * 2


@story()
async def test_followers_that_apply_nothing_get_no_leadership(world, depot):
    with world.followers[0].raft._fsm.paused(), world.followers[1].raft._fsm.paused():
        await depot.draw(1)
        assert "has not answered" in await operate(world.target, "LeadershipTransfer")
    await depot.order(1)


@story()
async def test_a_follower_that_is_repaired_during_the_check_is_checked_again(world, depot):
    leader, (damaged, other) = world.leader, world.followers
    await asyncio.sleep(2)
    rounds, repair, may_fetch = leader.raft.guard._rounds, damaged.raft.guard._repair, asyncio.Event()
    publish = rounds.publish

    async def publish_after_the_repair(index):
        if not may_fetch.is_set():
            await asyncio.sleep(0.1)
            may_fetch.set()
            await world.wait_for(lambda: damaged.differences[0].resolution)
        return await publish(index)

    with patch.object(repair, "_save_own_state", may_fetch.wait):
        await known_damage(world, damaged)
        with patch.object(rounds, "lead"), patch.object(rounds, "publish", publish_after_the_repair):
            ticket = await depot.draw(1)
            assert not await operate(world.target, "LeadershipTransferToServer", id=damaged.address)
    assert damaged.differences[0].resolution.endswith(other.address)
    assert damaged.fsm.state.tickets == {1: ticket}


@story(newest=Corrected.Depot)
async def test_a_release_does_not_rewrite_history(world, depot):
    for _ in range(3):
        fees = await depot.charge()
    await stop(world, *world.followers)
    await stop(world, *[each for each in world.machines if each.process.is_alive])
    for machine in world.machines:
        machine.upgrade()
    assert await depot.charge() == fees + 1


@story()
async def test_a_slow_last_snapshot_is_given_up_in_time(world, depot):
    follower = world.followers[0]
    began = world.loop.now
    with patch.object(follower.raft._fsm, "freeze", asyncio.Event().wait), patch.object(Snapshots, "wait_idle"):
        await stop(world, follower)
    assert 5 < world.loop.now - began < STOP_TIMEOUT


@story(newest=repacked_depot.Depot)
async def test_a_successor_that_cannot_be_compared_takes_the_state(world, depot):
    acknowledged = []
    for machine in (*world.followers, world.leader):
        acknowledged.append(await depot.pack())
        await stop(world, machine)
        machine.upgrade()
        await asyncio.sleep(5)
    await converge(world)
    assert [[each.price for each in state.parcels] for state in states(world)] == [acknowledged] * 3 == [[100] * 3] * 3


def test_a_rollback_that_would_lose_data_stops_the_node():
    async def tell(world):
        (node,) = world.machines
        await world.form()
        await asyncio.sleep(3)
        node.fsm.state.notes.append("as if by a changed command")
        await stop(world, node)
        node.upgrade()
        await world.wait_for(lambda: not node.process.is_alive)

    (error,) = play(tell, [program(Extended.Depot), program()], 1).loop.errors
    assert "Depot.notes, which this version of the program lacks" in str(error["exception"])


@story(newest=Corrected.Depot)
async def test_a_difference_between_releases_is_shown_but_healthy(world, depot):
    upgraded = world.followers[0]
    await stop(world, upgraded)
    upgraded.upgrade()
    await converge(world)
    with unable_to_load(upgraded):
        await depot.charge()
        await world.wait_for(lambda: upgraded.differences and upgraded.differences[0].obstacle)
        found = await status(world)
        assert found.health == ClusterResponse.HEALTHY
        assert "different releases" in str(found)
        assert findings(upgraded).is_ready
