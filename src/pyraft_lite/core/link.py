"""Decides how many requests may be in flight to a follower (R17).

The trade-off is between batching and latency. On a short link, a request that waits for the previous response loses
little time, and collects a larger batch meanwhile. On a long link, the same wait would add most of a round trip to each
operation. There the leader may send *extra* requests beyond the usual limit, spaced out so that they still form
batches.
"""

from collections import deque
from math import inf

LONG_ROUND_TRIP_SECONDS = 0.01
"""A link counts as long if its round trip takes at least this long. Below that, waiting for a response costs little."""

MIN_SPACING_SECONDS = 0.002
"""The shortest gap before an extra request. Without a gap, each proposal would travel in a message of its own."""

MAX_EXTRA_REQUESTS = 60
"""The most extra requests of one kind in flight. A follower reads at most 64 requests ahead, so more would only
queue."""

ROUND_TRIP_SAMPLES = 8
"""How many recent heartbeats measure a link. Only the fastest counts, so a busy node looks distant only if this many
heartbeats in a row are slow."""


class Window:
    """The requests of one kind that are in flight.

    Attributes:
        sent_at: When the latest request was sent.
    """

    __slots__ = "count", "sent_at"

    def __init__(self) -> None:
        self.count = 0
        self.sent_at = -inf


class Link:
    """The measured round trip to a follower, and the pacing that follows from it.

    A link counts as short until a heartbeat has measured it.

    Attributes:
        extra: How many requests may be in flight beyond the usual limit: 0 on a short link, and at most
            ``MAX_EXTRA_REQUESTS``.
    """

    def __init__(self) -> None:
        self.extra = 0
        self._pause = MIN_SPACING_SECONDS
        self._round_trips: deque[float] = deque(maxlen=ROUND_TRIP_SAMPLES)

    def measure(self, round_trip: float) -> None:
        """Records the round trip of a heartbeat, in seconds, and adjusts the pacing."""
        self._round_trips.append(round_trip)
        shortest = min(self._round_trips)
        # Spread the extra requests over two round trips, because a response may also wait for an fsync or for the
        # retransmission of a lost packet.
        covered = 2 * shortest
        self._pause = max(MIN_SPACING_SECONDS, covered / MAX_EXTRA_REQUESTS)
        self.extra = round(covered / self._pause) if shortest >= LONG_ROUND_TRIP_SECONDS else 0

    def has_room_at(self, window: Window, limit: int) -> float:
        """Returns when the next request may be sent: ``-inf`` for now, ``inf`` if it must wait for a response.

        Args:
            limit: How many requests may be in flight without pacing.
        """
        if window.count < limit:
            return -inf
        return window.sent_at + self._pause if window.count < limit + self.extra else inf
