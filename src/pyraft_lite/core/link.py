"""How many requests may be in flight to a follower (R17).

On a short link, a request that waits for the previous one collects a larger batch, and loses little time. On a long
link, it would lose most of a round trip. So further requests may leave there, but at a pace that still forms batches.
"""

from collections import deque
from math import inf

LONG_ROUND_TRIP_SECONDS = 0.01
"""Seconds of a round trip from which a link is long."""

MIN_SPACING_SECONDS = 0.002
"""Seconds between two further requests."""

MAX_EXTRA_REQUESTS = 60
"""Further requests in flight. A follower reads at most 64 ahead."""

ROUND_TRIP_SAMPLES = 8
"""How many heartbeats measure a link. The fastest one counts, so that busy nodes do not look like distant ones."""


class Window:
    """The requests of one kind that are in flight.

    Attributes:
        sent_at: When the latest one was sent.
    """

    __slots__ = "count", "sent_at"

    def __init__(self) -> None:
        self.count = 0
        self.sent_at = -inf


class Link:
    """The network path to a follower.

    Attributes:
        extra: How many further requests may be in flight, beyond the limit for a short link.
    """

    def __init__(self) -> None:
        self.extra = 0
        self._pause = MIN_SPACING_SECONDS
        self._round_trips: deque[float] = deque(maxlen=ROUND_TRIP_SAMPLES)

    def measure(self, round_trip: float) -> None:
        """Notes how long a heartbeat took."""
        self._round_trips.append(round_trip)
        shortest = min(self._round_trips)
        covered = 2 * shortest  # A response also waits for the disk, or for a lost packet.
        self._pause = max(MIN_SPACING_SECONDS, covered / MAX_EXTRA_REQUESTS)
        self.extra = round(covered / self._pause) if shortest >= LONG_ROUND_TRIP_SECONDS else 0

    def has_room_at(self, window: Window, limit: int) -> float:
        """Returns when the next request may leave; ``inf`` if it must wait for a response."""
        if window.count < limit:
            return -inf
        return window.sent_at + self._pause if window.count < limit + self.extra else inf
