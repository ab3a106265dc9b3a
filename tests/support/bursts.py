"""Stands in for methods that compute, and counts how many of them run in one turn of the event loop."""

import asyncio
import time

from grpc_lite.server import pacing


class Burst:
    """Each computation takes a third of a slice, or longer on a busy machine."""

    MOST_PER_TURN = 6  # The rest of one slice, and a whole one.

    def __init__(self):
        self.started = []
        self.most_per_turn = self._in_turn = 0

    def compute(self, name):
        if not self._in_turn:
            asyncio.get_running_loop().call_soon(setattr, self, "_in_turn", 0)
        self._in_turn += 1
        self.most_per_turn = max(self.most_per_turn, self._in_turn)
        self.started.append(name)
        time.sleep(pacing.SLICE / 3)
