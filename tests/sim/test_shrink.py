"""Shrinking leaves only the faults that cause the violation. test_script.py shrinks the violation of a real bug."""

from collections.abc import Collection

import pytest

from pyraft_lite.core import Settings
from pyraft_lite.sim import Profile, Simulation, Violation
from pyraft_lite.sim.explain import shrink
from pyraft_lite.sim.faults import Kind
from pyraft_lite.sim.invariants import Step

SHORT = Profile(
    voters=3,
    spares=0,
    settings=Settings(),
    duration=4,
    settle=5,
    faults=8,
    kinds={Kind.RESTART: 1, Kind.SLOW_LINK: 1},
    requests=1,
    transfers=0,
    changes=0,
)


def simulate_fragile_cluster(only: Collection[int] | None = None) -> Simulation:
    """Returns a simulation that fails as soon as each of its nodes has restarted."""
    first_lifetimes: dict[str, object] = {}
    restarted: set[str] = set()

    def observe(step: Step) -> None:
        if step.node.lifetime is not first_lifetimes.setdefault(step.node.name, step.node.lifetime):
            restarted.add(step.node.name)
        if len(restarted) == SHORT.voters:
            raise Violation("Restarts", "all nodes have restarted")

    return Simulation(0, SHORT, only=only, observer=observe)


def test_a_violation_is_seen_again_with_fewer_faults_and_none_of_them_can_be_left_out() -> None:
    simulation = simulate_fragile_cluster()
    with pytest.raises(Violation, match="Restarts") as found:
        simulation.run()
    smaller = simulate_fragile_cluster(shrink(simulate_fragile_cluster, found.value))
    assert len(smaller.plan) < sum(fault.at < found.value.at for fault in simulation.plan)
    assert sorted(fault.nodes for fault in smaller.plan) == [(0,), (1,), (2,)]
    with pytest.raises(Violation, match="Restarts"):
        smaller.run()


def test_without_faults_none_happen() -> None:
    assert Simulation(0, SHORT).run().faults
    assert Simulation(0, SHORT, only=[]).run().faults == {}
