"""Cancels the response streams of a node that has been removed from the cluster.

No leader updates such a node. A stream that watches its state would stay open but silent, and the client would miss
every change. So after a grace period, the stream fails with NotLeaderError, and the client can reopen it elsewhere.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.runtime import Raft


class StaleStreams:
    """The open response streams of one service. After a removal, they have ``grace`` seconds to finish.

    Invariant: each open stream has a timeout in ``_open``. A removal gives them all a deadline, which is cleared if the
    node becomes a member again in time.
    """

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
        # This applies even if the method has caught its cancellation and returned, since OK would tell the client that
        # the stream was complete.
        if timeout.expired():
            raise NotLeaderError

    def _reschedule(self) -> None:
        deadline = asyncio.get_running_loop().time() + self._grace if self._raft.is_removed else None
        for timeout in self._open:
            if not timeout.expired():
                timeout.reschedule(deadline)
