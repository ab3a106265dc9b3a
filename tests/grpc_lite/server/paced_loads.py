"""Runs calls through a pacer on a simulated event loop, whose clock advances only by their work and their waits."""

import asyncio
import selectors
from itertools import cycle, product
from typing import NamedTuple
from unittest.mock import patch

from grpc_lite import system


class Load(NamedTuple):
    """A call computes, and then waits and computes in ``steps``. A job computes in every turn. All times are in ms."""

    before: int
    wait: int
    after: int
    steps: int
    job: int
    is_burst: bool  # Otherwise, the calls need 30 % of the loop.
    job_pause: int = 0
    job_factors: tuple = (1,)
    poll_every: int = 0  # Each such call is a long poll.
    burst_size: int = 400


class Outcome(NamedTuple):
    """The seconds of the longest five turns, and of the longest wait for a start."""

    cycle: float
    queued: float


GRID = [
    Load(*each)
    for each in product((1, 2, 5), (0, 2, 20, 100, 500), (0, 2, 8, 20), (1, 4), (0, 10, 25, 50, 100), (True, False))
]
GRID += [
    Load(*each, *kind_of_job)
    for each in product((2, 5), (2, 100), (0, 8), (1,), (50, 100), (True, False))
    for kind_of_job in [(1,), (5,), (0, (1, 0.2, 0.6, 0.1, 0.9, 0.4, 0.7))]
]


class _Clock(selectors.SelectSelector):
    def __init__(self):
        super().__init__()
        self.now = self._turn_started_at = 0.0
        self.turns = []

    def select(self, timeout=None):
        self.turns.append(self.now - self._turn_started_at)
        if timeout:  # An idle loop has time for any number of turns.
            self.turns += [0] * 5
        self.now += timeout + 0.00005
        self._turn_started_at = self.now
        return []


def simulate(new_pacer, *loads):
    """Runs the loads one after the other, with one pacer."""
    clock, waits = _Clock(), []
    loop = asyncio.SelectorEventLoop(clock)
    loop.time = lambda: clock.now

    async def call(load):
        arrival = clock.now
        if pacer.must_wait():
            await pacer.wait()
        waits.append(clock.now - arrival)
        clock.now += load.before / 1000
        if load.poll_every and len(waits) % load.poll_every == 0:
            await asyncio.sleep(5)
        for _ in range(load.steps):
            await asyncio.sleep(load.wait / load.steps / 1000)
            clock.now += load.after / load.steps / 1000

    async def job(load):
        for factor in cycle(load.job_factors if load.job else ()):
            clock.now += factor * load.job / 1000
            await asyncio.sleep(load.job_pause / 1000)

    async def run(load):
        background, start = asyncio.create_task(job(load)), clock.now
        interval = 0 if load.is_burst else (load.before + load.after) / 300
        async with asyncio.TaskGroup() as calls:
            for number in range(load.burst_size if load.is_burst else min(round(10 / interval), 1000)):
                if (delay := start + number * interval - clock.now) > 0:
                    await asyncio.sleep(delay)
                calls.create_task(call(load))
        background.cancel()
        await asyncio.sleep(1)

    with patch.object(system, "monotonic", loop.time), asyncio.Runner(loop_factory=lambda: loop) as runner:
        pacer = new_pacer()
        for load in loads:
            runner.run(run(load))
    return Outcome(max(sum(clock.turns[i : i + 5]) for i in range(len(clock.turns))), max(waits))
