"""Functions of the simulator in 0.1.0, deprecated since 0.2.0."""

from functools import partial
from random import Random

from pyraft_lite.sim import PROFILES, Profile, Simulation, Violation, Workload, explain


def draw_profile(random: Random) -> tuple[str, Profile]:
    """Returns the name of a random profile, and the profile; half of them are ``mixed``."""
    name = "mixed" if random.random() < 0.5 else random.choice(list(PROFILES))
    return name, PROFILES[name](random)


def shrink(
    seed: int, violation: Violation, profile: Profile | None = None, workload: Workload | None = None
) -> tuple[list[int], Violation]:
    """Returns the numbers of a few faults that violate the same invariant, and the violation that they cause."""
    simulate = partial(Simulation, seed, profile, workload)
    faults = explain.shrink(simulate, violation)
    try:
        simulate(only=faults).run()
    except Violation as found:
        return faults, found
    return faults, violation
