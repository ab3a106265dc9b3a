"""The virtual clock of a simulation, and the lifetimes that limit its callbacks."""

import heapq
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any


@dataclass(eq=False, slots=True)
class Lifetime:
    """A period to which callbacks belong, such as the time from the start of a node to its crash."""

    is_over: bool = False

    def bind(self, callback: Callable[..., None]) -> Callable[..., None]:
        """Returns a version of ``callback`` that does nothing once this lifetime is over."""
        return lambda *arguments: None if self.is_over else callback(*arguments)


class VirtualClock:
    """Runs callbacks in order of their time, without waiting.

    Attributes:
        now: Seconds since the beginning of the run.
    """

    def __init__(self, random: Random) -> None:
        self.now = 0.0
        self._random = random
        self._scheduled: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._timestamp = 0

    def timestamp(self) -> int:
        """Returns a logical timestamp: a number greater than all before."""
        self._timestamp += 1
        return self._timestamp

    def call_at(self, time: float, callback: Callable[..., None], *arguments: Any) -> None:
        """Schedules a callback. Those of the same time run in the order of these calls."""
        heapq.heappush(self._scheduled, (time, self.timestamp(), callback, arguments))

    def call_later(self, delay: float, callback: Callable[..., None], *arguments: Any) -> None:
        self.call_at(self.now + delay, callback, *arguments)

    def call_soon(self, mean: float, callback: Callable[..., None], *arguments: Any) -> None:
        """Schedules a callback after a random delay with this mean, in seconds."""
        self.call_later(self._random.expovariate(1 / mean), callback, *arguments)

    def run_until(self, time: float) -> None:
        """Runs all callbacks that are due before ``time``."""
        while self.run_next(time):
            pass
        self.now = max(self.now, time)

    def run_next(self, time: float) -> bool:
        """Runs the next callback. Returns False if none is due before ``time``."""
        if not self._scheduled or self._scheduled[0][0] >= time:
            return False
        self.now, _, callback, arguments = heapq.heappop(self._scheduled)
        callback(*arguments)
        return True
