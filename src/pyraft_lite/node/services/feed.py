"""Serves an ordered table of events to any number of consumers, on any node.

A consumer that is new or behind reads page after page, together with any others at its cursor. Once it has caught up,
it waits in a :class:`SharedReader` whose keys are cursors, and whose values are the events that follow them. Every page
starts with the cursor's own event, so the read that returns the next events also proves that none before them was
deleted.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any, Protocol

import grpc

from grpc_lite.logs import LimitedLog
from grpc_lite.status import CallError
from pyraft_lite.core import State
from pyraft_lite.core.errors import NotLeaderError, RaftError
from pyraft_lite.node.services.shared_reader import SharedReader
from pyraft_lite.runtime import Raft

BACKLOG_EVENTS = 32
"""After a page with so many new events, a consumer reads the next one at once. That costs little for each event, and
neither waits for the shared reader nor delays it."""

PAUSE_FACTOR = 0.5
"""The pause after a shared read, as a multiple of its cost. Unlike a watch, a consumer gets every event in any case, so
a longer pause would save little."""


class Cursor(Hashable, Protocol):
    """Such as a number, bytes, or a tuple of those."""

    def __lt__(self, other: Any, /) -> bool: ...


@dataclass
class _RunningRead[Page]:
    task: asyncio.Task[Page]
    consumers: int = 0


class Feed[C: Cursor, E]:
    """Gives each consumer every event after its cursor, in order. Consumers at the same cursor share one read.

    A slow consumer holds one page, and catches up from the table. Create the feed when the node starts, since its reads
    keep the context variables of its creator. Use it on the node's event loop. See ``docs/services/recipes.md#a-feed``.

    Store the events in your replicated state, each under a cursor:

    - **A cursor must never name two events,** or a consumer would continue behind the wrong one. A counter goes back in
      a restore, and the log index in a recovery. So pair a counter with a random id in a transaction, and use
      ``(entry.index, entry.term)`` in a command.
    - Each new event needs a higher cursor than all previous ones.
    - Delete only the oldest events, and keep the newest. Start with a placeholder, to which the first cursor points.

    Args:
        raft: The started node.
        read: An ``async`` function that takes a cursor, and returns a page of ``(cursor, event)`` pairs in ascending
            order, such as 100. The page starts with the given cursor's own event, or with the next one if that is
            missing, and has at least one more if any follow. The function should read this node's state, as with
            ``local=True``. It must not write, and does not see the context variables of any consumer. Consumers share
            the events, so nothing may mutate them.

    Raises:
        TypeError: ``read`` is not a function.
    """

    def __init__(self, raft: Raft, read: Callable[[C], Awaitable[Sequence[tuple[C, E]]]]) -> None:
        if not callable(read):
            raise TypeError(f"read is {read!r:.80}: pass an async function that returns the page at a cursor")
        self._raft = raft
        self._read = read
        self._running_reads: dict[C, _RunningRead[tuple[tuple[C, E], ...]]] = {}
        self._log = LimitedLog(logging.getLogger("node"))
        self._reader = SharedReader(raft, self._read_pages, lambda page, _: page == (), lambda _: PAUSE_FACTOR)

    async def follow(self, cursor: C) -> AsyncIterator[E]:
        """Yields the events after a cursor, forever.

        Raises:
            CallError: OUT_OF_RANGE, if the cursor's event was deleted, was lost in a restore, or has never existed.
            NotLeaderError: This node knows no leader, or is a follower that lacks the cursor's event. The message then
                names the leader, which alone can tell whether that event is late or lost.
            RuntimeError: ``read`` has returned an invalid page.
            TypeError: The cursor is not hashable.
        """
        try:
            hash(cursor)
        except TypeError:
            raise TypeError(f"the cursor is a {type(cursor).__name__}: want a number, bytes, or a tuple") from None
        page = await self._read_page(cursor)
        while True:
            for cursor, event in page:  # noqa: B007  # The next read starts at the last cursor.
                yield event
            page = await self._next_page(cursor, is_behind=len(page) >= BACKLOG_EVENTS)

    async def _next_page(self, cursor: C, *, is_behind: bool) -> tuple[tuple[C, E], ...]:
        if is_behind:
            return await self._read_page(cursor)
        page, _ = await self._reader.next_value(cursor, (), None)
        return await self._read_page(cursor) if page is None else page

    async def _read_page(self, cursor: C) -> tuple[tuple[C, E], ...]:
        if not (rows := await self._share_rows(cursor)):
            try:
                await self._raft.read_index()  # Only the leader can tell a lost event from a late one.
            except NotLeaderError:
                raise self._refer_to_leader(f"lacks the event with the cursor {cursor!r:.100}") from None
            # The first of these reads may have started before the event was applied, but the second cannot have.
            rows = await self._share_rows(cursor) or await self._share_rows(cursor)
        if not rows or rows[0][0] != cursor:
            problem = f"the feed has no event with the cursor {cursor!r:.100}, which may have been pruned, or lost"
            raise CallError(grpc.StatusCode.OUT_OF_RANGE, f"{problem}: reload the state, and follow from its cursor")
        return rows[1:]

    async def _share_rows(self, cursor: C) -> tuple[tuple[C, E], ...]:
        """Shares a read in progress, since a burst of events or a failover brings all consumers to the same cursor."""
        if (read := self._running_reads.get(cursor)) is None or read.task.done():
            task = self._reader.start_read(partial(self._read_rows, cursor))
            read = self._running_reads[cursor] = _RunningRead(task)
        read.consumers += 1
        try:
            await asyncio.wait([read.task])  # Unlike a plain await, it does not pass a cancellation on to the read.
            return read.task.result()
        finally:
            read.consumers -= 1
            if not read.consumers:
                read.task.cancel()
                if self._running_reads.get(cursor) is read:
                    del self._running_reads[cursor]

    def _refer_to_leader(self, problem: str) -> NotLeaderError:
        leader = self._raft.leader
        place = f", {leader.id} at {leader.address}" if leader.address else ""
        return NotLeaderError(f"{NotLeaderError.message}, and {problem}: follow that cursor on the leader{place}")

    async def _read_pages(self, cursors: list[C]) -> dict[C, tuple[tuple[C, E], ...]]:
        """Omits a cursor whose event is missing. Close cursors get parts of one page, and are equal afterwards."""
        pages: dict[C, tuple[tuple[C, E], ...]] = {}
        wanted = set(cursors)
        for cursor in sorted(cursors):
            if cursor in pages:
                continue
            rows = await self._read_rows(cursor)
            for position, (each, _) in enumerate(rows, 1):
                if each == cursor or (each in wanted and position < len(rows)):  # More may follow the last row.
                    pages[each] = rows[position:]
        return pages

    async def _read_rows(self, cursor: C) -> tuple[tuple[C, E], ...]:
        if not self._raft.leader.address:  # Otherwise, a stream would fall silent without any sign of the failure.
            raise NotLeaderError
        try:
            rows = await self._read(cursor)
        except Exception as error:
            if self._raft.state is State.LEADER or isinstance(error, RaftError | CallError):
                raise
            # A follower that is catching up may lack the table. If the error is a bug, the leader reports it.
            self._log.write(f"the read of a feed has failed on a follower: {error!r:.300}")
            raise self._refer_to_leader(f"cannot read the cursor {cursor!r:.100}") from error
        try:
            page = tuple((each, event) for each, event in rows)
            disorder = next(((x, y) for (x, _), (y, _) in pairwise(page) if not x < y), None)
        except (TypeError, ValueError) as error:  # A ValueError would blame the client's request.
            raise RuntimeError("the feed's read must return (cursor, event) pairs with comparable cursors") from error
        if disorder:
            raise RuntimeError(f"the feed's read has returned the cursors {disorder!r:.200}: want ascending order")
        return page
