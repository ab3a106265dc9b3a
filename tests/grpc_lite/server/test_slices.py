"""A grid of methods on a simulated event loop, with and without a job that yields."""

from random import Random

import pytest

from grpc_lite.server.gathering import GatheringPacer
from grpc_lite.server.pacing import Pacer
from tests.grpc_lite.server.paced_loads import GRID, Load, simulate
from tests.support.sizes import size

LOOKUP = Load(before=2, wait=2, after=8, steps=1, job=0, is_burst=True)
LOADS = [LOOKUP, *Random(1).sample(GRID, size(100, len(GRID)))]


def with_fixed_slices():
    pacer = Pacer()
    pacer.slice_length.note_full_slice = lambda *_: None
    return pacer


@pytest.mark.parametrize("load", LOADS, ids=lambda load: "-".join(map(str, load)))
def test_growing_slices_keep_up_and_cause_no_election(load):
    outcome, fixed = simulate(Pacer, load), simulate(with_fixed_slices, load)
    # A slice that ends exactly with a call may start one more.
    assert outcome.cycle < max(1.2 * fixed.cycle + 0.02, 1 if load.job else 0)
    if not load.is_burst:
        assert outcome.queued < (4 if load.job == 100 else 2)


@pytest.mark.parametrize("kind", [Pacer, GatheringPacer])
def test_a_burst_does_not_inherit_the_slices_of_a_finished_job(kind):
    beside_job = Load(before=5, wait=0, after=0, steps=1, job=50, is_burst=True)
    assert simulate(kind, beside_job, LOOKUP).cycle < 0.6


@pytest.mark.parametrize(
    "changes",
    [
        {"job": 15, "poll_every": 1},
        {"job": 50, "poll_every": 10},
        {"job": 25, "poll_every": 10, "job_factors": (1,) * 100 + (2,) * 1000},
        {"job": 150, "job_pause": 25},
    ],
    ids=["only polls", "some polls", "a growing job", "a job that sleeps"],
)
def test_a_light_load_waits_less_than_a_second(changes):
    light = Load(before=2, wait=0, after=0, steps=0, job=0, is_burst=False)
    assert max(simulate(Pacer, light._replace(**changes))) < 1


@pytest.mark.parametrize("wait", [2500, 4000])
def test_calls_that_outlast_a_trial_do_not_count_as_cheap(wait):
    slow_lookups = Load(before=2, wait=wait, after=8, steps=1, job=50, is_burst=True)
    assert simulate(Pacer, slow_lookups).cycle < 1


def test_no_probe_holds_up_a_short_backlog():
    watches = Load(before=2, wait=0, after=0, steps=0, job=25, is_burst=True, poll_every=1, burst_size=40)
    assert simulate(Pacer, watches).queued <= simulate(with_fixed_slices, watches).queued
