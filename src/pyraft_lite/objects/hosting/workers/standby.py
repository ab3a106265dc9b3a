"""Decides when a worker becomes the host."""

import asyncio
from collections.abc import Callable

from grpc_lite import system
from pyraft_lite.objects.hosting.workers.board import Field
from pyraft_lite.objects.hosting.workers.roster import Roster

POLL_INTERVAL = 0.04
"""Seconds between two looks at the host's lock."""

TAKEOVER_DELAY = 1.0
"""Seconds for which the lock stays free, unless a call waits for a leader. The workers of a server that shuts down exit
within that time, so they do not load the state one after another."""

HEAD_START = 0.06
"""Seconds for which a worker leaves the lock to each newer one. A newer worker outlives a reload or a recycling of the
older ones, and may have newer code."""

MAX_HEAD_START = 0.24
"""Seconds for which it leaves the lock to all of them together."""


async def wait_for_host(roster: Roster, timeout: float) -> bool:
    """Returns True once a different worker hosts the node, or False with the host's lock."""
    deadline = system.monotonic() + timeout  # The other nodes may answer while a slow host starts.
    while not roster.try_to_host():
        if roster.has_host() and (roster.board[Field.IS_SERVING] or system.monotonic() > deadline):
            return True
        await asyncio.sleep(POLL_INTERVAL)
    return False


async def wait_for_lock(roster: Roster, leaving: asyncio.Future[None], is_wanted: Callable[[], bool]) -> bool:
    """Returns True with the host's lock, or False if this worker leaves first.

    Args:
        is_wanted: Returns whether a call of this worker waits for a leader.
    """
    clock = asyncio.get_running_loop().time
    hosted_at = clock()
    while await _stays_for(leaving, POLL_INTERVAL):
        if roster.has_host():
            hosted_at = clock()
            continue
        if is_wanted():
            roster.board[Field.IS_WANTED] = True
        if roster.board[Field.IS_WANTED] or clock() > hosted_at + TAKEOVER_DELAY:
            head_start = min(HEAD_START * roster.newer_workers, MAX_HEAD_START)
            if await _stays_for(leaving, head_start) and roster.try_to_host():
                return True
    return False


async def _stays_for(leaving: asyncio.Future[None], seconds: float) -> bool:
    """Waits, and returns False as soon as this worker leaves."""
    await asyncio.wait([leaving], timeout=seconds)
    return not leaving.done()
