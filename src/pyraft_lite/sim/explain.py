"""Finds the faults that cause a failure. Both simulators use this."""

from collections.abc import Callable, Sequence
from math import inf

from pyraft_lite.sim.faults import Fault
from pyraft_lite.sim.simulation import Simulation
from pyraft_lite.sim.violation import Violation


def find_causes(
    plan: Sequence[Fault], run: Callable[[list[int]], object], error: Exception, searches: float = inf
) -> list[Fault]:
    """Returns a few faults that cause the same error, or violate the same invariant.

    Removes large groups of faults first, and single faults last. ``run`` injects only the faults with these numbers.
    """

    def fails(faults: list[Fault]) -> bool:
        try:
            run([fault.number for fault in faults])
        except Exception as found:
            return type(found) is type(error) and vars(found).get("invariant") == vars(error).get("invariant")
        return False

    faults, size = [*plan], len(plan)
    while size:
        for start in reversed(range(0, len(faults), size)):
            without = faults[:start] + faults[start + size :]
            searches -= 1
            if searches >= 0 and fails(without):
                faults = without
        size //= 2
    return faults


def shrink(simulate: Callable[..., Simulation], violation: Violation) -> list[int]:
    """Returns the numbers of a few faults that violate the same invariant. Each call of ``simulate`` returns the same
    simulation, as ``partial(Simulation, seed, profile)`` does."""
    plan = [fault for fault in simulate().plan if fault.at <= violation.at]
    return [fault.number for fault in find_causes(plan, lambda only: simulate(only=only).run(), violation)]
