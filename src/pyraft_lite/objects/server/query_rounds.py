"""Lets linearizable queries that arrive together share a confirmation (R16) and a job on the state thread."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from grpc_lite import system
from pyraft_lite.core.errors import RaftError
from pyraft_lite.core.link import SHORTEST_PAUSE
from pyraft_lite.runtime import Raft
from pyraft_lite.runtime.fsm_runner import TURN_TIME
from pyraft_lite.runtime.operations import resolve_future
from pyraft_lite.runtime.state_thread import StateThread


class _Query(Struct):
    run: Callable[[], bytes]
    confirmed: asyncio.Future[object]
    job: asyncio.Future[None] | None = None  # Set if the query may still be running.
    outcome: bytes | Exception | None = None


class QueryRounds:
    """Runs the queries of a round while its confirmation is in flight, and holds back their responses until then.

    A query joins the next round, so the confirmation is sent after it has arrived. The state then has all entries that
    this node has committed, and the confirmation proves that no other leader had committed more.

    Args:
        may_read: Returns whether queries may see the state.
    """

    def __init__(self, raft: Raft, thread: StateThread, may_read: Callable[[], bool]) -> None:
        self._raft, self._thread, self._may_read = raft, thread, may_read
        self._loop = asyncio.get_running_loop()
        self._next: list[_Query] = []
        self._unconfirmed = 0
        self._began = 0.0
        self._timer: asyncio.Handle | None = None

    async def run(self, function: Callable[[], bytes]) -> bytes | None:
        """Returns once a read is linearizable, like :meth:`Raft.read_index`.

        Returns:
            The result of ``function``; None if the state thread had no time for it, so the caller must wait in line.
        """
        query = _Query(function, self._loop.create_future())
        if not self._next:
            self._schedule()
        self._next.append(query)
        await query.confirmed
        if query.job is not None:
            await asyncio.shield(query.job)
        if isinstance(query.outcome, Exception):
            raise query.outcome
        return query.outcome if self._may_read() else None

    def _schedule(self) -> None:
        """The core sends no confirmation sooner than this (R17), so collecting queries adds no delay."""
        if self._unconfirmed:
            self._timer = self._loop.call_later(self._began + SHORTEST_PAUSE - system.monotonic(), self._begin)
        else:
            self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        queries = [each for each in self._next if not each.confirmed.cancelled()]
        self._next, self._timer, self._began = [], None, system.monotonic()
        self._unconfirmed += 1
        try:
            self._raft.confirm_reads(len(queries), partial(self._confirmed, queries))
        except RaftError as error:
            self._confirmed(queries, error)
            return
        if self._thread.is_free and self._is_current() and self._may_read():
            self._start_job(queries)

    def _is_current(self) -> bool:
        raft = self._raft
        return 0 < raft.term_start <= raft.commit_index == raft.applied_index

    def _start_job(self, queries: Sequence[_Query]) -> None:
        """Runs queries while the event loop waits. None stays behind a slow one, where it could not be cancelled."""
        unstarted = deque(queries)
        job = self._thread.begin(_run_some, unstarted)
        if not job.done():
            started = len(queries)
            while _take(unstarted):
                started -= 1
            if started:
                queries[started - 1].job = job

    def _confirmed(self, queries: Sequence[_Query], outcome: int | RaftError) -> None:
        self._unconfirmed -= 1
        for query in queries:
            resolve_future(query.confirmed, outcome)
        if self._timer is not None and not self._unconfirmed:
            self._timer.cancel()
            self._timer = None
            self._schedule()


def _run_some(unstarted: deque[_Query]) -> None:
    end = system.monotonic() + TURN_TIME
    while unstarted and system.monotonic() < end and (query := _take(unstarted)):
        try:
            query.outcome = query.run()
        except Exception as error:
            query.outcome = error


def _take(queries: deque[_Query]) -> _Query | None:
    """Removes the first query. Either thread may call this."""
    try:
        return queries.popleft()
    except IndexError:
        return None
