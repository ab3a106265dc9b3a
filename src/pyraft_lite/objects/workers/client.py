"""The client of a worker, which runs the node whenever it is the host."""

import asyncio
import logging
import os
import sys
from contextlib import AsyncExitStack
from functools import partial
from typing import Self

from grpc_lite import system
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.core.errors import StorageError
from pyraft_lite.node.options import NodeOptions
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.client.direct.exchanges import CommandExchange
from pyraft_lite.objects.client.direct.lane import Lane
from pyraft_lite.objects.client.greenlets import threads_are_greenlets
from pyraft_lite.objects.client.sending import Sender
from pyraft_lite.objects.embedded import NodeClient
from pyraft_lite.objects.keywords import Duration, to_seconds
from pyraft_lite.objects.leader_work import LeaderWork
from pyraft_lite.objects.methods import methods_of
from pyraft_lite.objects.workers.board import Field, Writer
from pyraft_lite.objects.workers.reading import LocalExchange, LocalReader
from pyraft_lite.objects.workers.roster import Roster

POLL_INTERVAL = 0.04
"""Seconds between two looks at the host's lock."""

RELOADER_INTERVAL = 0.5
"""Seconds between two checks whether the host has turned out to be the parent process of a reloader."""

TAKEOVER_DELAY = 1.0
"""Seconds for which the lock stays free, unless a call waits for a leader. The workers of a server that shuts down exit
within that time, so they do not load the state one after another."""

HEAD_START, MAX_HEAD_START = 0.06, 0.24
"""Seconds for which a worker leaves the lock to each newer one, and to all of them. A newer worker outlives a reload or
a recycling of the older ones, and may have newer code."""

FIRST_BACKOFF, MAX_BACKOFF = 0.5, 16.0
"""Seconds after which a worker retries a takeover that has failed."""

logger = logging.getLogger("node")


def new_worker(kind: type[Base], options: NodeOptions, timeout: Duration, work: LeaderWork | None) -> NodeClient:
    """Returns the client for :meth:`Replicated.node`. The caller must enter it."""
    _check_gevent()
    me, seconds = options.raft, to_seconds(timeout)
    named = "" if me.local_id == me.local_address else f" with the id {me.local_id}"
    try:
        roster = Roster(options.directory, f"{kind.__name__} at {me.local_address}{named}")
    except OSError as error:  # A node can start on a full disk. It explains any other fault of its directory.
        logger.warning("other processes cannot share this node: %s", error)
        return NodeClient(kind, options, seconds, work)
    return WorkerClient(kind, options, seconds, work, roster)


def _check_gevent() -> None:
    if threads_are_greenlets():
        advice = "use threaded workers, or run the node as a separate program with serve(), and use connect() here"
        if sys.version_info >= (3, 13, 12):
            raise RuntimeError(f"an embedded node cannot start under gevent on Python 3.13.12 and later: {advice}")
        logger.warning("under gevent, disk writes and busy requests block an embedded node's heartbeats: %s", advice)


class WorkerClient(NodeClient):
    """Stands by within its context, and becomes the host at most once. A forked process is only a client."""

    def __init__(
        self, kind: type[Base], options: NodeOptions, timeout: float, work: LeaderWork | None, roster: Roster
    ) -> None:
        self._roster, self._board = roster, roster.board
        self._has_local_queries = any(each.is_local for each in methods_of(kind).values())
        self._hosting = AsyncExitStack()
        self._has_resigned = False
        super().__init__(kind, options, timeout, work, acknowledged=self._board.acknowledged)

    def _use_loop(self) -> None:
        super()._use_loop()
        host = LeaderChannel(self._own_node, None, self._tls, own_node=self._own_node)
        self._reader = LocalReader(self._routes, host, self._channel, self._board)
        self._local_queries = Sender(self._reader.attempt, "Query", "Queries")
        self._local_lane = Lane(host, LocalExchange(self._routes, self._board))
        if self._has_local_queries:
            acknowledge = partial(self._board.acknowledge, writer=Writer.LANE)
            self._command_lane = Lane(self._channel, CommandExchange(self._routes, self._node_id, acknowledge))

    async def __aenter__(self) -> Self:
        self._leaving: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        async with AsyncExitStack() as starting:
            starting.callback(self._roster.close)
            starting.push_async_callback(self._hosting.aclose)
            await self._wait_for_node()
            await self._connect()
            starting.push_async_callback(ObjectClient.__aexit__, self)
            starting.push_async_callback(self._leave, asyncio.create_task(self._take_turn()))
            self._exit = starting.pop_all()
        return self

    async def __aexit__(self, *reason: object) -> None:
        try:
            await super().__aexit__(*reason)
        finally:
            if os.getpid() == self._process:
                await self._reader.close()

    async def _leave(self, turn: asyncio.Task[None]) -> None:
        self._leaving.set_result(None)
        await turn

    # -- hosting ------------------------------------------------------------------------------------------------------

    async def _wait_for_node(self) -> None:
        """Returns once a worker runs the node. If the node cannot start, each worker in turn raises the error."""
        deadline = system.monotonic() + self._timeout  # The other nodes may answer while a slow host starts.
        while not self._roster.try_to_host():
            if self._roster.has_host() and (self._board[Field.IS_SERVING] or system.monotonic() > deadline):
                logger.info("a different process hosts the node in %s; this one stands by", self._options.directory)
                return
            await asyncio.sleep(POLL_INTERVAL)
        await self._host()

    async def _host(self, *, is_takeover: bool = False) -> None:
        """Starts the node. The caller has the lock, which is released if that fails, or after the node has stopped."""
        directory = self._options.directory
        async with AsyncExitStack() as starting:
            starting.callback(self._roster.stop_hosting)
            try:
                if is_takeover and not (directory / "data.mdb").exists():  # It might form a new, empty cluster.
                    raise StorageError(f"the data in {directory} was deleted: restart all workers")
                await self._start_node(starting)
            except Exception as error:
                self._roster.failure = str(error)
                raise
            self._roster.announce_serving()
            self._hosting.push_async_callback(starting.pop_all().aclose)
        logger.info("process %d hosts the node in %s", os.getpid(), directory)

    async def _take_turn(self) -> None:
        """Becomes the host when the lock is free, and stays the host until this worker leaves or the node fails."""
        backoff = FIRST_BACKOFF
        while not self._started_in:
            if not await self._wait_for_lock():
                return
            try:
                await self._host(is_takeover=True)
            except Exception as error:
                logger.error(
                    "cannot take over the node: %s; retrying in %g s unless a different worker can", error, backoff
                )
                await self._stays_for(backoff)
                backoff = min(2 * backoff, MAX_BACKOFF)
        async with AsyncExitStack() as working:
            self._start_work(working)
            ends = self._leaving, self._running
            while not (any(each.done() for each in ends) or self._roster.is_outdated):
                await asyncio.wait(ends, timeout=RELOADER_INTERVAL, return_when=asyncio.FIRST_COMPLETED)
        # For example, a node fails if the log has a command that only newer workers know.
        if self._node.raft.failure or self._roster.is_outdated:
            self._has_resigned, self._roster.failure = True, self._node.raft.failure or ""
            self._roster.withdraw()
            await self._hosting.aclose()  # Raises the failure, for the end of the block.

    async def _wait_for_lock(self) -> bool:
        """Returns True with the lock, or False if this worker leaves first."""
        clock = asyncio.get_running_loop().time
        hosted_at = clock()
        while await self._stays_for(POLL_INTERVAL):
            if self._roster.has_host():
                hosted_at = clock()
                continue
            if self._channel.is_awaited:
                self._board[Field.IS_WANTED] = True
            if self._board[Field.IS_WANTED] or clock() > hosted_at + TAKEOVER_DELAY:
                head_start = min(HEAD_START * self._roster.newer_workers, MAX_HEAD_START)
                if await self._stays_for(head_start) and self._roster.try_to_host():
                    return True
        return False

    async def _stays_for(self, seconds: float) -> bool:
        """Waits, and returns False as soon as this worker leaves."""
        await asyncio.wait([self._leaving], timeout=seconds)
        return not self._leaving.done()

    # -- calls --------------------------------------------------------------------------------------------------------

    def _has_substitute(self) -> bool:
        if not (self._has_resigned or self._node.raft.failure) or self._leaving.done():
            return False
        self._roster.withdraw()
        return self._roster.has_candidates()

    def _cause(self, otherwise: str) -> str:
        cause, failure = super()._cause(otherwise), self._roster.failure
        return f"{cause}; no worker can run the node: {failure}" if failure else cause

    async def _catch_up(self) -> None:
        if self._has_local_queries:
            self._board.acknowledge(self._commands.index)
        await super()._catch_up()
