"""The simulator finds no violation in the core, and reports what happened."""

from dataclasses import replace
from random import Random

import pytest

from pyraft_lite.core import RawNode, Settings, State
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.events import ChangeMembership, Written
from pyraft_lite.core.own_membership import OwnMembership
from pyraft_lite.sim import PROFILES, Profile, Simulation, Violation
from pyraft_lite.sim.faults import Fault, Kind
from pyraft_lite.sim.injector import UNMOUNTED
from pyraft_lite.sim.invariants import Step
from tests.support.sim.steering import Cluster

QUIET = Profile(voters=3, spares=0, settings=Settings(), duration=5, settle=5, faults=1e-9)


@pytest.mark.usefixtures("short_runs")
@pytest.mark.parametrize("seed", range(3))
def test_nothing_is_found_in_the_core(seed: int) -> None:
    simulation = Simulation(seed)
    report = simulation.run()
    assert report.acknowledged, "clients got something done"
    assert report.faults or simulation.profile.is_steady


def test_an_observer_sees_every_step() -> None:
    seen: list[str] = []
    simulation = Simulation(0, QUIET, observer=lambda step: seen.append(step.node.name))
    assert simulation.run().steps == len(seen)


def test_an_exception_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """So that its seed is known, and its faults are shrunk."""

    def fail(core: RawNode) -> None:
        raise KeyError("no such peer")

    monkeypatch.setattr(RawNode, "become_leader", fail)
    with pytest.raises(Violation, match="NoException: KeyError") as found:
        Simulation(1).run()
    assert found.value.at > 0
    assert isinstance(found.value.__cause__, KeyError)


def test_a_profile_is_what_happens() -> None:
    report = Simulation(1, QUIET).run()
    assert sum(report.faults.values()) <= 1
    assert report.simulated == 33, "three nodes for ten seconds, and one more until the last write is acknowledged"


def test_another_seed_gives_another_run() -> None:
    first, second = (Simulation(seed, QUIET).run() for seed in (1, 2))
    assert first.trace_hash != second.trace_hash


def test_disks_stay_while_the_only_one_that_knows_the_cluster_is_away() -> None:
    """Else it returns to voters that have lost theirs, and only an operator could help."""
    forming = replace(QUIET, forms=True, duration=10)
    began: list[float] = []

    def notice(step: Step) -> None:
        if step.node.core.configurations.latest and isinstance(step.event, Written):
            began.append(step.time)

    Simulation(1, forming, observer=notice).run()
    simulation = Simulation(1, forming)
    simulation.plan = [
        Fault(0, began[0] + 1e-6, Kind.UNMOUNTED_DISK, 0, (0,), refuses=True),
        Fault(1, began[0] + UNMOUNTED - 0.1, Kind.LOST_DISK, 0, (1,), refuses=True),
        Fault(2, began[0] + UNMOUNTED - 0.1, Kind.LOST_DISK, 0, (2,), refuses=True),
    ]
    simulation.run()


@pytest.mark.parametrize(("removals", "is_lost"), [(1, True), (2, False)])
def test_a_disk_stays_if_a_queued_removal_will_need_it(removals: int, is_lost: bool) -> None:
    """The leader still counts the lost disk as alive, and would leave it as one of two voters."""
    simulation = Simulation(1, replace(QUIET, voters=4, changes=0, transfers=0))
    victim = simulation.nodes[3]
    disk_id = victim.disk.disk_id

    def remove_followers() -> None:
        (leader,) = (node for node in simulation.nodes if node.core.state is State.LEADER)
        assert leader is not victim
        followers = [node for node in simulation.nodes if node not in (leader, victim)]
        for node in followers[:removals]:
            change = Change(ChangeCommand.REMOVE_SERVER, node.name)
            leader.step(ChangeMembership(simulation.oracle.begin(leader), change))

    simulation.clock.call_later(4, remove_followers)
    simulation.plan = [Fault(0, 4 + 1e-6, Kind.LOST_DISK, 0, (3,), refuses=False)]
    simulation.run()
    assert (victim.disk.disk_id != disk_id) == is_lost


def test_a_cluster_gets_time_to_give_up_each_queued_voter() -> None:
    simulation = Simulation(1, replace(QUIET, spares=1, changes=0, transfers=0))

    def add_at_a_wrong_address() -> None:
        (leader,) = (node for node in simulation.nodes if node.core.state is State.LEADER)
        for _ in range(8):
            change = Change(ChangeCommand.ADD_VOTER, simulation.nodes[3].name, "nowhere")
            leader.step(ChangeMembership(simulation.oracle.begin(leader), change))

    simulation.clock.call_later(4, add_at_a_wrong_address)
    simulation.plan = []
    simulation.run()
    assert simulation.clock.now > 80


def test_the_operator_moves_no_voter_that_is_down() -> None:
    """The runtime rejects that. Its disk would be forgotten, so nobody could follow its next move."""
    seed = 1699381133
    assert Simulation(seed, PROFILES["moves"](Random(seed)), only=[2, 3]).run().acknowledged


def test_the_simulator_drops_the_join_of_a_new_nodes_copy() -> None:
    """The original had failed to record that it had joined, and was then removed."""
    assert Simulation(1981940481, only=[1, 2, 4, 6, 7, 8, 9, 21, 28, 41]).run().acknowledged


def test_the_join_of_a_removed_members_copy_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    form = OwnMembership.form

    def form_as_if_new(self, *arguments):
        self.has_joined = False
        return form(self, *arguments)

    cluster = Cluster(0, voters=4)
    _, removed, *_ = cluster.wait_for_leader()
    cluster.stop(removed)
    cluster.change(ChangeCommand.REMOVE_SERVER, removed)
    cluster.sleep(3)
    monkeypatch.setattr(OwnMembership, "form", form_as_if_new)
    cluster.simulation._injector._run_copy(removed)
    with pytest.raises(Violation, match="CopiesStayOut"):
        cluster.sleep(3)
