"""Reuses the responses to a worker's queries with ``cache=True`` while its node has applied nothing new (G4).

The host publishes the revision of its state on the board. A worker reads it before it sends a query, so the response
is at least that new. Responses stay encoded, so callers never share a mutable result.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from grpc_lite import system
from pyraft_lite.objects.hosting.workers.board import PUBLISHING, Board, Field, Revision
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import ExactResponse
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.replica.local_queries import QUERIES_PER_TURN
from pyraft_lite.runtime import Raft

MAX_AGE = 0.1
"""Seconds after which the node is asked anyway. A host that is dead or stuck publishes nothing."""

MAX_RESPONSES = 1024
"""How many responses are kept."""

MAX_BYTES = 16 * 1024
"""The largest size of a kept response with its arguments."""


def publish_revisions(board: Board, raft: Raft, machine: ObjectMachine) -> None:
    """Keeps the revision on the board up to date. A new host calls this before it announces that it serves."""

    def publish_index() -> None:
        board[Field.APPLIED] = raft.applied_index

    def start_epoch() -> None:
        board[Field.EPOCH] += 1

    raft.observe_applied(publish_index)
    machine.restore_observers.append(start_epoch)
    publish_index()
    start_epoch()


class _Kept(NamedTuple):
    revision: Revision
    expires_at: float
    response: ExactResponse


class RecentResponses:
    """Keeps the responses of cached queries. It takes no lock, so any thread or signal handler may use it."""

    def __init__(self, board: Board) -> None:
        self._board = board
        self._kept: dict[tuple[Method, bytes], _Kept] = {}
        self._pending: dict[object, asyncio.Future[ExactResponse]] = {}
        self._hits = 0
        self._is_open = True

    def close(self) -> None:
        self._is_open = False
        self._kept.clear()

    def find(self, method: Method, arguments: bytes) -> ExactResponse | None:
        """Returns the response to a query; None if the node must answer."""
        kept = self._kept.get((method, arguments))
        if kept is None or not self._is_open:
            return None
        if system.monotonic() >= kept.expires_at or kept.revision != self._board.revision():
            return None
        self._hits += 1
        if self._hits % QUERIES_PER_TURN == 0:
            return None
        return kept.response

    def expect(self, method: Method, arguments: bytes) -> Callable[[ExactResponse], None] | None:
        """Returns a function that keeps the response to a query that is about to be sent, if it can be reused."""
        if not method.is_cached:
            return None
        revision = self._board.revision()
        if revision is None:
            return None
        expires_at = system.monotonic() + MAX_AGE

        def keep(response: ExactResponse) -> None:
            if response.error or len(arguments) + len(response.result) > MAX_BYTES:
                return
            if len(self._kept) >= MAX_RESPONSES:
                self._kept.clear()
            self._kept[method, arguments] = _Kept(revision, expires_at, response)

        return keep

    async def fetch(
        self, method: Method, arguments: bytes, send: Callable[[], Awaitable[ExactResponse]]
    ) -> ExactResponse:
        """Sends a call, and keeps its response. The tasks that miss a response at one revision share a single query."""
        if not method.is_cached or self._board[Field.IS_SERVING] != PUBLISHING:
            return await send()
        keep = self.expect(method, arguments)
        loop = asyncio.get_running_loop()
        # While the node lacks a worker's command, there is no revision, and the query waits for that command.
        key = loop, method, arguments, self._board.revision(), self._board.acknowledged()
        pending = self._pending.get(key)
        if pending is not None:
            await asyncio.wait([pending], timeout=MAX_AGE)
            if pending.done() and not pending.cancelled():
                return pending.result()
            return await send()
        pending = loop.create_future()
        self._pending[key] = pending
        try:
            await asyncio.sleep(0)  # If the other thread is quick, ``send`` returns without a turn of the event loop.
            response = await send()
            if keep is not None:
                keep(response)
            pending.set_result(response)
            return response
        finally:
            pending.cancel()  # After a failure, each waiting task sends its own query.
            del self._pending[key]
