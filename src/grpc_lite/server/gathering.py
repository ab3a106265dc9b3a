"""Starts the waiting calls of the server ``grpcio`` together, so that their commands share an fsync and a message.

grpc.aio accepts one call at a time, and needs several turns of the event loop for each. However many calls wait inside
it, each method would therefore start in a turn of its own.
"""

import asyncio
from math import inf

from grpc_lite import system
from grpc_lite.server.admission import CallLimit
from grpc_lite.server.pacing import Pacer

MAX_HOLD = 0.025
"""The most seconds for which a group waits for further calls."""

ACCEPT_TURNS = 4
"""If no call arrives for so many turns, none is waiting inside grpc.aio."""

READ_TIME = 0.003
"""Seconds that grpcio's threads may need to hand over a request that has arrived. A slower one joins a later group."""

SPARE_CALLS = 64
"""A service with less room below its limit gathers nothing, so that held calls do not cause rejections."""

FIRST_GROUP, LARGEST_GROUP = 4, 64
"""Groups start small, and at most double. The methods of a group resume together after their commit, and
would stall the event loop if they compute then."""

RESTART_AFTER = 0.1
"""After so many seconds without a group, the event loop was idle or has stalled, so groups start small again."""


class GatheringPacer(Pacer):
    """Postpones each slice while grpcio keeps accepting calls."""

    def __init__(self) -> None:
        super().__init__()
        self._accepted = self._read = 0  # The highest numbers of calls so far.
        self._has_room = True
        self._group_size = FIRST_GROUP
        self._last_group_at = self._deadline = -inf
        self._next_check: asyncio.Handle | None = None

    def accept(self) -> int:
        """Notes a call whose request is still to be read, and returns its number."""
        self._accepted += 1
        return self._accepted

    def should_gather(self, number: int, limit: CallLimit) -> bool:
        """Returns whether a call, whose request has now been read, should wait for others."""
        self._read = max(self._read, number)
        self._has_room = limit.most - limit.in_flight >= SPARE_CALLS
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = asyncio.get_running_loop().call_soon(self._check, ACCEPT_TURNS)
        is_alone = limit.in_flight == 1 and self._read == self._accepted
        return self._has_room and not is_alone

    def _wake(self) -> None:
        self._deadline = system.monotonic() + MAX_HOLD
        self._check(ACCEPT_TURNS)

    def _check(self, turns: int, may_await_read: bool = True) -> None:
        """Releases the group, unless a further call may join it. Each one that does starts this check again."""
        loop, now = asyncio.get_running_loop(), system.monotonic()
        if now - self._last_group_at > RESTART_AFTER:
            self._group_size = FIRST_GROUP
        is_under_load = len(self._waiting) > 1 or self._group_size > FIRST_GROUP
        if now >= self._deadline or len(self._waiting) >= self._group_size or not self._has_room:
            self._release()
        elif may_await_read and is_under_load and self._read < self._accepted:
            # More turns follow, since a long turn may outlast the timer.
            self._next_check = loop.call_later(READ_TIME, self._check, ACCEPT_TURNS, False)
        elif turns:
            self._next_check = loop.call_soon(self._check, turns - 1, may_await_read)
        else:
            self._release()

    def _release(self) -> None:
        size = min(len(self._waiting), self._group_size, LARGEST_GROUP // 2)
        self._group_size = max(2 * size, self._group_size // 2, FIRST_GROUP)
        self._last_group_at, self._next_check = system.monotonic(), None
        super()._wake()
