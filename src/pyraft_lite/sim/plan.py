"""Draws all faults of a run before it starts, so that a violation can be replayed with fewer of them."""

from random import Random

from pyraft_lite.sim.faults import Fault, Kind
from pyraft_lite.sim.profile import Profile

FIRST_FAULT = 1.0
QUICK_RESTART = 0.05


def draw_plan(profile: Profile, random: Random) -> list[Fault]:
    """Returns the faults of a run in order of time."""
    plan: list[Fault] = []
    everybody = range(profile.voters + profile.spares)
    at = FIRST_FAULT + random.expovariate(profile.faults)
    while at < profile.duration and not profile.is_steady:
        (kind,) = random.choices(list(profile.kinds), list(profile.kinds.values()))
        nodes: tuple[int, ...] = (random.choice(everybody),)
        if kind in (Kind.PARTITION, Kind.ONE_WAY_PARTITION, Kind.FULL_DISK, Kind.MOVE):
            nodes = tuple(node for node in everybody if random.random() < 0.5)
        elif kind in (Kind.PARTIAL_PARTITION, Kind.SLOW_LINK):
            nodes = tuple(random.sample(everybody, min(2, len(everybody))))
        elif kind is Kind.BLACKOUT:
            nodes = tuple(node for node in everybody if random.random() < 0.8)
        lasts = random.expovariate(1 / (QUICK_RESTART if kind is Kind.RESTART else profile.fault_lasts))
        plan.append(Fault(len(plan), at, kind, lasts, nodes, random.random() < 0.5))
        at += random.expovariate(profile.faults)
    return plan
