"""The exponential backoff of clients and nodes."""

import random

import grpc

SHORTEST_PAUSE, LONGEST_PAUSE = 0.02, 1.6
"""Seconds between two attempts of a call. A leadership transfer takes about as long as the shortest pause."""

OVERLOAD_PAUSE = 0.1
"""The shortest pause after a node has reported that it is overloaded."""


class Backoff:
    """Pauses that double from ``first`` to ``longest`` seconds. The attribute ``pause`` is the next one."""

    def __init__(self, first: float = SHORTEST_PAUSE, longest: float = LONGEST_PAUSE) -> None:
        self.pause = self._first = first
        self._longest = longest

    def advance(self) -> float:
        """Returns the seconds to wait now, and doubles the next pause."""
        pause, self.pause = self.pause, min(2 * self.pause, self._longest)
        return pause

    def after(self, error: grpc.aio.AioRpcError | None = None) -> float:
        """Advances after a failed call. Adds jitter, so that clients that fail together do not retry together."""
        if error is not None and error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
            self.pause = max(self.pause, OVERLOAD_PAUSE)
        return self.advance() * random.uniform(1, 1.25)

    def reset(self) -> None:
        self.pause = self._first
