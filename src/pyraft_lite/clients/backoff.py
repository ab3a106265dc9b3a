"""The backoff of all clients."""

import random

import grpc

SHORTEST_PAUSE, LONGEST_PAUSE = 0.02, 1.6
"""Seconds between two attempts. A leadership transfer takes about as long as the shortest pause."""

OVERLOAD_PAUSE = 0.1
"""The shortest pause after a node has reported that it is overloaded."""


class Backoff:
    """Pauses that double. Jitter keeps clients that fail together from retrying together."""

    def __init__(self, first: float = SHORTEST_PAUSE) -> None:
        self._pause = first

    def after(self, error: grpc.aio.AioRpcError | None = None) -> float:
        """Returns the seconds to wait after a failed attempt."""
        is_overloaded = error is not None and error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        pause = max(self._pause, OVERLOAD_PAUSE) if is_overloaded else self._pause
        self._pause = min(2 * pause, LONGEST_PAUSE)
        return pause * random.uniform(1, 1.25)
