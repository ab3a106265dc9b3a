"""Tells whether requests may have waited for so long that their clients have given up."""

from math import inf

from grpc_lite import system

LONG_STALL = 1.0
"""Seconds of a stall after which that is possible, and for which it then takes to read the waiting requests.

No client abandons a server sooner. One that hangs up in a shorter stall does not retry, so its request must run.
"""


class StallClock:
    """Notices a stall of the event loop by the gap since a regular timer has last run."""

    def __init__(self) -> None:
        self._ticked_at, self._stalled_at = inf, -inf

    def tick(self) -> None:
        self._ticked_at = self._look()

    def stop(self) -> None:
        """Notes that no further tick follows, which is no stall."""
        self._ticked_at = inf

    def has_just_stalled(self) -> bool:
        return self._look() - self._stalled_at < LONG_STALL

    def _look(self) -> float:
        """Notes a stall that has just ended, and returns the time."""
        now = system.monotonic()
        if now - self._ticked_at > LONG_STALL:
            self._stalled_at = now
        return now
