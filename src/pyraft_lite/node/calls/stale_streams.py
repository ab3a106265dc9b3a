"""Ends the response streams of a removed node, whose state no leader updates."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.runtime import Raft


class StaleStreams:
    """The open response streams of one service. After a removal, they have ``grace`` seconds to finish."""

    def __init__(self, raft: Raft, grace: float) -> None:
        self._raft = raft
        self._grace = grace
        self._open: dict[asyncio.Timeout, None] = {}
        raft.observe_members(self._reschedule)

    @asynccontextmanager
    async def until_removed(self) -> AsyncIterator[None]:
        """Cancels the block after a removal, and then raises NotLeaderError."""
        timeout = asyncio.timeout(None)
        self._open[timeout] = None
        try:
            async with timeout:
                yield
        except TimeoutError:
            if not timeout.expired():
                raise
        finally:
            del self._open[timeout]
        if timeout.expired():  # Even if the method has caught its cancellation: OK would mean that it was complete.
            raise NotLeaderError

    def _reschedule(self) -> None:
        deadline = asyncio.get_running_loop().time() + self._grace if self._raft.is_removed else None
        for timeout in self._open:
            if not timeout.expired():
                timeout.reschedule(deadline)
