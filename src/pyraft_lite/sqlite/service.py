"""Connects a ``SqliteFSM`` to its running node: commands, reads, and the work in the background."""

import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from typing import TypeVar

from pyraft_lite.node.node import Node
from pyraft_lite.runtime.home_loop import HomeLoop
from pyraft_lite.sqlite.connection import Session
from pyraft_lite.sqlite.errors import is_corruption
from pyraft_lite.sqlite.machine import SqliteMachine
from pyraft_lite.sqlite.reads import ReadPool
from pyraft_lite.sqlite.snapshots import View
from pyraft_lite.sqlite.upgrades import Upgrades
from pyraft_lite.sqlite.upkeep import Upkeep

T = TypeVar("T")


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
        self._upgrades = Upgrades(node, machine)
        self._upkeep = Upkeep(node.raft, machine, self._reads)
        machine.failures, machine.hold = self._upgrades.failures, self._upgrades.hold
        node.compare_replicas(self._content, interval=compare_interval)
        self._raft.supervise("maintaining the database", self._run_until_stop())

    async def submit(self, command: bytes, request_id: bytes) -> object:
        """Returns the outcome of a command."""
        if self._home.is_elsewhere():
            return await self._home.submit(partial(self.submit, command, request_id))
        await self._upgrades.admit_command()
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
            self._upkeep.seems_corrupt = True

    async def _run_until_stop(self) -> None:
        try:
            await self._upkeep.run()
        finally:
            self._machine.stopping.set()
            await self._reads.close()
