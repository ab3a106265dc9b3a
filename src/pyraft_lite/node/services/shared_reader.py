"""One task that reads for any number of waiting streams, after writes. ``KeyWatches`` and ``Feed`` build on it."""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextvars import ContextVar, copy_context

from grpc_lite import system
from pyraft_lite.core.errors import OverloadedError, RaftError, ShutdownError
from pyraft_lite.node.services.watches import MAX_WOKEN
from pyraft_lite.runtime import Raft

SHORTEST_PAUSE, LONGEST_PAUSE = 0.008, 0.25

SLICE = 0.01
"""Seconds of comparisons after which the reader yields, since large values could otherwise delay heartbeats."""

LONGEST_FAILURE = 5.0
"""Seconds without a successful read after which the cause is not a single key."""

reads_for_watches: ContextVar[bool] = ContextVar("reads_for_watches", default=False)
"""Whether the current task reads for all watches, so that its SQL must not see the context variables of one call."""


class SharedReader[K: Hashable, V]:
    """Reads the keys of all waiting streams together, and wakes those whose value differs from the one they have.

    Args:
        read: Returns the values of a list of keys, and omits the missing ones.
        is_same: Compares a new value with the one that a stream has.
        pause_factor: Given the number of waiting streams, returns the pause after a read as a multiple of its cost.

    Attributes:
        changes: How often the state or the leader has changed.
    """

    def __init__(
        self,
        raft: Raft,
        read: Callable[[list[K]], Awaitable[Mapping[K, V]]],
        is_same: Callable[[V | None, V | None], bool],
        pause_factor: Callable[[int], float],
    ) -> None:
        self._read = read
        self._is_same = is_same
        self._pause_factor = pause_factor
        # Each idle stream awaits its next value, together with the number of changes that this includes.
        self._idle: dict[asyncio.Future[tuple[V | None, int]], tuple[K, V | None]] = {}
        self.changes = 0
        self._is_due = asyncio.Event()
        self._context = copy_context()
        raft.observe_applied(self._note_change)
        raft.observe(lambda _: self._note_change())
        self._reader = raft.supervise("reading for streams", self._keep_reading())

    def start_read[T](self, read: Callable[[], Awaitable[T]]) -> asyncio.Task[T]:
        """Starts a read outside the rounds, such as a stream's first. Like them, it does not see the caller's context.

        Otherwise, a filter by the caller's context variables would seem to work, but hide only the first value.
        """

        async def run() -> T:
            reads_for_watches.set(True)
            return await read()

        return asyncio.create_task(run(), context=self._context.copy())

    async def next_value(self, key: K, value: V | None, changes: int | None) -> tuple[V | None, int]:
        """Waits for a different value, and returns it with the :attr:`changes` that it includes.

        Args:
            changes: Those that the given value includes; None if it may be outdated in any case.
        """
        if self._reader.done():
            raise ShutdownError
        changed: asyncio.Future[tuple[V | None, int]] = asyncio.get_running_loop().create_future()
        self._idle[changed] = key, value
        if changes != self.changes:
            self._is_due.set()
        try:
            return await changed
        finally:
            del self._idle[changed]

    def _note_change(self) -> None:
        self.changes += 1
        if self._idle:
            self._is_due.set()

    async def _keep_reading(self) -> None:
        reads_for_watches.set(True)
        costs = deque([0.0], maxlen=3)  # The least counts, since a read may meet a stall.
        try:
            while await self._is_due.wait():
                self._is_due.clear()
                factor = self._pause_factor(len(self._idle))
                started_at, cpu_before = system.monotonic(), time.process_time()
                await self._wake_changed()
                # The CPU time omits the wait for a distant quorum.
                costs.append(min(system.monotonic() - started_at, time.process_time() - cpu_before))
                pause = max(factor * min(costs), SHORTEST_PAUSE)
                await asyncio.sleep(min(pause, LONGEST_PAUSE))
        finally:
            for changed in self._idle:
                if not changed.done():
                    changed.set_exception(ShutdownError())

    async def _wake_changed(self) -> None:
        idle, changes = self._idle.copy(), self.changes  # A watch that joins meanwhile may have sent a newer value.
        values, errors = await self._read_all([*dict.fromkeys(key for key, _ in idle.values())])
        is_same: dict[tuple[K, int], bool] = {}  # By key, and by the identity of the sent value.
        unchanged: dict[K, V | None] = {}  # Sent values, since the latest could drift within a tolerance of "==".
        woken, yield_at = 0, system.monotonic() + SLICE
        for changed, (key, sent) in idle.items():
            if woken >= MAX_WOKEN or system.monotonic() > yield_at:
                await asyncio.sleep(0)
                woken, yield_at = 0, system.monotonic() + SLICE
            if changed.done():
                continue
            if key in errors:
                changed.set_exception(errors[key])
                woken += 1
                continue
            value, pair = values.get(key), (key, id(sent))
            if pair not in is_same:
                is_same[pair] = self._is_same(value, sent)
            if is_same[pair]:
                self._idle[changed] = key, unchanged.setdefault(key, sent)  # From now on, they share one comparison.
            else:
                changed.set_result((value, changes))
                woken += 1

    async def _read_all(self, keys: list[K]) -> tuple[dict[K, V], dict[K, Exception]]:
        """Returns the values, and the errors of the unreadable keys, which it finds by bisection."""
        values: dict[K, V] = {}
        errors: dict[K, Exception] = {}
        groups = [keys] if keys else []
        give_up_at = system.monotonic() + LONGEST_FAILURE
        while groups:
            group = groups.pop()
            try:
                values.update(await self._read(group))
            except OverloadedError, asyncio.CancelledError:  # The read may share a task that a client has cancelled.
                if self._reader.cancelling():
                    raise
                groups.append(group)  # Reconnecting clients would add to the load.
                await asyncio.sleep(LONGEST_PAUSE)
            except Exception as error:
                if isinstance(error, RaftError) or len(group) == 1 or system.monotonic() > give_up_at:
                    errors |= dict.fromkeys(group, error)
                else:
                    groups += group[::2], group[1::2]
                    await asyncio.sleep(0)
                continue
            give_up_at = system.monotonic() + LONGEST_FAILURE
        return values, errors
