"""Connects a ``SqliteFSM`` to its running node: commands, reads, and the work in the background."""

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TypeVar

from pyraft_lite.core.errors import RaftError
from pyraft_lite.node.node import Node
from pyraft_lite.runtime.home_loop import HomeLoop
from pyraft_lite.runtime.snapshots import MIN_LOG_BYTES
from pyraft_lite.sqlite.connection import Session
from pyraft_lite.sqlite.errors import is_corruption
from pyraft_lite.sqlite.machine import SqliteMachine
from pyraft_lite.sqlite.reads import ReadPool
from pyraft_lite.sqlite.snapshots import View
from pyraft_lite.sqlite.upgrades import Upgrades

T = TypeVar("T")

UPKEEP_INTERVAL = 1.0
"""Seconds between two checks whether the database needs a snapshot."""

logger = logging.getLogger("node")


class Service:
    """Lives as long as the node runs.

    Args:
        compare_interval: For :meth:`Node.compare_replicas`.
    """

    def __init__(self, node: Node, machine: SqliteMachine, compare_interval: float | None) -> None:
        self._raft = node.raft
        self._machine = machine
        self._home = HomeLoop()
        self._home.bind()
        self._reads = ReadPool(machine.database, node.raft)
        self._upgrades = Upgrades(node, machine, self._reads)
        self._seems_corrupt = False
        machine.failures, machine.hold = self._upgrades.failures, self._upgrades.hold
        node.compare_replicas(self._content, interval=compare_interval)
        self._raft.supervise("maintaining the database", self._maintain())

    async def submit(self, command: bytes, request_id: bytes) -> object:
        """Returns the outcome of a command."""
        if self._home.is_elsewhere():
            return await self._home.submit(partial(self.submit, command, request_id))
        if held := self._upgrades.hold():
            await held
        return (await self._raft.apply(command, request_id)).response

    async def read(self, job: Callable[[Session], T], local: bool) -> T:
        if self._home.is_elsewhere():
            return await self._home.submit(partial(self.read, job, local))
        if held := self._upgrades.hold():
            await held
        try:
            return await self._reads.start(job, local=local)
        except Exception as error:
            self._note_corruption(error.__cause__ or error)  # SQLAlchemy wraps it.
            raise

    def _content(self, view: View) -> Iterator[tuple[str, bytes]]:
        try:
            yield from view.content()
        except sqlite3.DatabaseError as error:
            self._note_corruption(error)
            raise

    def _note_corruption(self, error: BaseException) -> None:
        if is_corruption(error):
            self._seems_corrupt = True

    async def _maintain(self) -> None:
        """Takes the snapshots that the log's growth would not cause. Closes the reads when the node stops."""
        try:
            while True:
                await asyncio.sleep(UPKEEP_INTERVAL)
                if not self._raft.snapshot_error and (self._seems_corrupt or await self._has_shrunk()):
                    try:
                        await self._raft.snapshot()  # It verifies the database, and the status shows its failure.
                    except Exception as error:
                        logger.error("failed to take snapshot: %s", error)
                    self._seems_corrupt = False
        finally:
            self._machine.stopping.set()
            await self._reads.close()

    async def _has_shrunk(self) -> bool:
        """Returns whether a new snapshot would give back much of the space of deleted data."""
        snapshot = self._raft.latest_snapshot
        if snapshot is None or snapshot.size < MIN_LOG_BYTES or self._raft.applied_index < snapshot.index:
            return False
        with suppress(RaftError, sqlite3.Error):  # Commands and rounds report a lasting failure.
            sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            [(size,)] = await self._reads.start(lambda reader: reader.sql(sql), local=True)
            return bool(2 * size < snapshot.size)
        return False
