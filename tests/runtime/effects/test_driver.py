"""The core ticks in time, and a defect of the core or the runtime stops the node."""

import asyncio
import subprocess
import sys
from typing import cast

import pytest

from grpc_lite import system
from pyraft_lite.core import RawNode, Settings, State
from pyraft_lite.core.effects import CompactLog, Effect, Stopped
from pyraft_lite.core.events import DiskSpace, Event, Stop, Tick
from pyraft_lite.runtime.effects.driver import Driver
from pyraft_lite.runtime.effects.mailbox import Mailbox

REASON = "unexpected error: KeyError('defect')"


class Core:
    """Returns the prepared effects, or raises the prepared error, for each event."""

    settings = Settings()
    state = State.LEADER
    now = 0.0

    def __init__(self, *results: list[Effect] | Exception) -> None:
        self.results = list(results)
        self.events: list[Event] = []
        self.deadline_error: Exception | None = None

    def step(self, event: Event, now: float, epoch: float) -> list[Effect]:
        self.events.append(event)
        result = self.results.pop(0)
        if isinstance(result, Exception):
            raise result
        return result

    def deadline(self) -> None:
        if self.deadline_error:
            raise self.deadline_error


def driver(core: Core) -> tuple[Driver, list[Effect]]:
    carried_out: list[Effect] = []

    def carry_out(effect: Effect) -> None:
        if effect == CompactLog(0):
            raise KeyError("defect")
        carried_out.append(effect)

    return Driver(cast(RawNode, core), carry_out), carried_out


async def test_an_effect_that_fails_does_not_lose_the_others(caplog):
    core = Core([CompactLog(0), CompactLog(1)], [CompactLog(2)])
    node, carried_out = driver(core)
    node.post(DiskSpace(True))
    assert carried_out == [Stopped(REASON), CompactLog(1), CompactLog(2)]
    assert core.events == [DiskSpace(True), Stop(REASON)]
    assert "in carry_out" in caplog.text, "the traceback"


async def test_the_events_of_other_threads_precede_a_tick():
    """After a stall, the timer can run before their own wakeup."""
    core = Core([], [], [])
    mailbox = Mailbox(lambda event: node.post(event))
    node = Driver(cast(RawNode, core), lambda _: None, [mailbox])
    mailbox.put(DiskSpace(True))
    node._tick()
    assert core.events == [DiskSpace(True), Tick()]


async def test_a_core_that_always_fails_is_stopped(caplog):
    core = Core(KeyError("defect"), KeyError("another"))
    node, carried_out = driver(core)
    node.post(DiskSpace(True))
    assert carried_out == [Stopped(REASON)]
    assert core.events == [DiskSpace(True), Stop(REASON)]
    assert "in step" in caplog.text, "the traceback"


async def test_a_core_that_cannot_tell_its_deadline_is_stopped():
    core = Core([], [])
    node, carried_out = driver(core)
    core.deadline_error = KeyError("defect")
    node.post(Tick())
    assert carried_out == [Stopped(REASON)]
    assert core.events == [Tick(), Stop(REASON)]


class Clock(Core):
    """Has nothing to do until the deadline that a test sets.

    Attributes:
        next: The deadline.
        asked: How often the driver has read it.
        ticked: Set when it has passed.
    """

    def __init__(self) -> None:
        self.next = system.boot_time() + 3600
        self.asked = 0
        self.ticked = asyncio.Event()

    def step(self, event: Event, now: float, epoch: float) -> list[Effect]:
        self.now = now
        if isinstance(event, Tick) and now >= self.next:
            self.next = now + 3600
            self.ticked.set()
        return []

    def deadline(self) -> float:
        self.asked += 1
        return self.next

    async def pass_in(self, seconds: float) -> None:
        self.next = system.boot_time() + seconds
        await asyncio.wait_for(self.ticked.wait(), 30)
        self.ticked.clear()


async def test_steps_in_a_row_do_not_read_the_deadline():
    clock = Clock()
    node, _ = driver(clock)
    for _ in range(100):
        node.post(DiskSpace(True))
    assert clock.asked == 0


@pytest.mark.parametrize("seconds", [0, 0.02])
async def test_a_deadline_that_comes_nearer_is_kept(seconds):
    clock = Clock()
    node, _ = driver(clock)
    for _ in range(2):
        node.post(DiskSpace(True))
        await clock.pass_in(seconds)


async def test_a_follower_keeps_a_deadline_that_comes_nearer_without_early_ticks():
    core = Clock()
    core.state = State.FOLLOWER
    node, _ = driver(core)
    await asyncio.sleep(0)
    node.post(DiskSpace(True))
    asked = core.asked
    await asyncio.sleep(0.05)
    assert core.asked == asked
    core.next = system.boot_time() + 0.02
    node.post(DiskSpace(False))
    await asyncio.wait_for(core.ticked.wait(), 60)


async def test_steady_events_do_not_postpone_the_tick_of_a_leader():
    """It would send no heartbeats under load."""
    node, _ = driver(Clock())
    await asyncio.sleep(0)
    node.post(DiskSpace(True))
    due = node._next_tick
    node.post(DiskSpace(False))
    assert node._next_tick == due


async def test_a_timer_that_fires_too_early_is_set_again():
    clock = Clock()
    clock.next = system.boot_time() + 0.05
    node, _ = driver(clock)
    await asyncio.sleep(0)
    node._timer.cancel()
    node._tick()
    await asyncio.wait_for(clock.ticked.wait(), 30)


async def test_early_timers_do_not_keep_the_loop_busy():
    clock = Clock()
    node, _ = driver(clock)
    for number in range(20):
        node.post(DiskSpace(True))
        await clock.pass_in(0.01 + number / 20_000)  # uvloop rounds to milliseconds.
    assert clock.asked < 90, "three times per deadline is normal"


def test_the_clock_includes_the_time_of_a_suspended_machine(time_namespace):
    """R16: a leader that wakes up must not read from an old lease."""
    suspended = [*time_namespace, "--boottime", "1000"]
    program = "import time; from grpc_lite.system import boot_time; print(boot_time() - time.monotonic())"
    result = subprocess.run([*suspended, sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert float(result.stdout) == pytest.approx(1000, abs=1)
