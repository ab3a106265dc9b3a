"""Advances the clock of the log for the linearizable queries that read it (G5)."""

import asyncio

from grpc_lite import system
from pyraft_lite.core.errors import DiskFullError, RaftError
from pyraft_lite.objects.machine.machine import TICK, ObjectMachine
from pyraft_lite.objects.replica.checks.leadership import Leadership
from pyraft_lite.runtime import Raft

MAX_LAG = 0.05
"""Seconds by which the time of a query may precede its arrival. Queries thus add about 20 entries per second."""

FULL_DISK_TIMEOUT = 1.0
"""Seconds for which queries wait for a tick while a follower's disk is full. The quorum may need that follower."""


class Clock:
    """Commits ticks, each of which serves all queries that wait.

    A query must not simply see the leader's clock. A command that is stamped but not yet applied would then run at an
    earlier time than a query before it, and could renew a lease that the query has reported as expired.
    """

    def __init__(self, raft: Raft, machine: ObjectMachine, leadership: Leadership) -> None:
        self._raft = raft
        self._machine = machine
        self._leadership = leadership
        self._ticking: asyncio.Task[RaftError | None] | None = None
        self._tick_deadline = 0.0

    def earliest(self) -> float:
        """Returns the earliest time that a query may see if it arrives now."""
        return self._machine.time - MAX_LAG

    async def advance(self, earliest: float) -> None:
        """Returns when the log has reached a time. Queries must work on full disks, so there the clock stands still.

        Raises:
            RaftError: This node no longer leads, or is overloaded.
        """
        for _ in range(2):  # An entry that is under way may be too old; the one after it is not.
            if self._machine.applied_time >= earliest:
                return
            error = await self._wait_for_tick()
            if isinstance(error, DiskFullError):
                return
            if error is not None:
                raise error.with_traceback(None)

    async def _wait_for_tick(self) -> RaftError | None:
        if self._ticking is None or self._ticking.done():
            self._ticking = asyncio.create_task(self._tick())
            self._tick_deadline = system.monotonic() + FULL_DISK_TIMEOUT
        ticking = self._ticking
        while not ticking.done():
            if self._raft.peer_disk_full and system.monotonic() >= self._tick_deadline:
                return DiskFullError()
            await asyncio.wait([ticking], timeout=FULL_DISK_TIMEOUT / 4)
        return ticking.result()

    async def _tick(self) -> RaftError | None:
        try:
            await self._leadership.admit_command()
            await self._raft.apply(TICK)
        except RaftError as error:
            return error
        return None
