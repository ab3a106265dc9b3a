"""Helpers that make tests with short timeouts independent of the speed of the machine."""

import asyncio
import selectors
import time
from collections.abc import Callable, Iterator

import pytest

from grpc_lite import system
from grpc_lite.client import blocking, connection
from pyraft_lite.clients import load
from pyraft_lite.testing.processes import WAIT_TIMEOUT

TURN = 0.0001
"""Virtual seconds per turn of the event loop, however long its callbacks run."""

LONGEST_STEP = 0.01
"""The most virtual seconds that one wait for I/O counts, however late the process is scheduled again."""


class IdleClock(selectors.DefaultSelector):
    """A selector with a clock that advances only by TURN while there is I/O to handle."""

    def __init__(self) -> None:
        super().__init__()
        self.now = time.monotonic()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.now += TURN
        if (ready := super().select(0)) or timeout == 0:
            return ready
        step, began = min(timeout or LONGEST_STEP, LONGEST_STEP), time.monotonic()
        ready = super().select(step)
        self.now += min(time.monotonic() - began, step)
        return ready


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """The event loop of tests with the marker ``virtual_time``: real sockets and threads, and a virtual clock.

    Time passes while the loop is idle, not while it computes or waits for a processor. So a client and a server on this
    loop never miss a deadline because the machine is busy. Waiting for another thread or process does take time.
    """

    def __init__(self) -> None:
        self.clock = IdleClock()
        super().__init__(self.clock)
        self._clocks = pytest.MonkeyPatch()
        for module, name in ((system, "monotonic"), (system, "boot_time"), (load, "perf_counter")):
            self._clocks.setattr(module, name, self.time)

    def time(self) -> float:
        return self.clock.now

    def call_at(self, *args, **kwargs) -> asyncio.TimerHandle:
        self.clock.now += 1e-6  # Timers with the same delay expire in the order in which they were set.
        return super().call_at(*args, **kwargs)

    def close(self) -> None:
        self._clocks.undo()
        super().close()


async def until(condition: Callable[[], object]) -> None:
    """Waits for a condition that no event reports."""
    async with asyncio.timeout(WAIT_TIMEOUT):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def set_probe_interval(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Sets how long clients wait for a silent server. By default, a stall of a second makes them resend their calls."""
    for module in (blocking, connection):
        monkeypatch.setattr(module, "PROBE_INTERVAL", seconds)


def growing_timeouts(timeout: float) -> Iterator[float]:
    """Yields doubling timeouts, for a test that lets a real timeout expire after something else has happened.

    The test leaves the loop as soon as that has happened in time. Otherwise it fails once the timeouts have added up to
    about WAIT_TIMEOUT.
    """
    while timeout < WAIT_TIMEOUT / 2:
        yield timeout
        timeout *= 2
    pytest.fail(f"the expected outcome did not occur, even with a timeout of {timeout / 2:g} s")


@pytest.fixture(autouse=True)
def patient_connects(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a connection attempt outlast a stall of the machine. For folders whose tests never retry a call."""
    if not request.node.get_closest_marker("virtual_time"):
        monkeypatch.setattr(connection, "CONNECT_TIMEOUT", 10.0)
