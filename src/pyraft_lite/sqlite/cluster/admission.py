"""The lock that every write passes on the leader: a trial excludes commands and other trials."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager

from pyraft_lite.runtime import Raft, State
from pyraft_lite.sqlite.machine.machine import SqliteMachine


class Admission:
    """Also holds all calls while a new leader commits migrations.

    Attributes:
        settled_term: The last term in which this leader has committed all the migrations that it could.
    """

    def __init__(self, raft: Raft, machine: SqliteMachine) -> None:
        self._raft = raft
        self._machine = machine
        self.settled_term = 0
        self._holds_commands = False
        self._changed = asyncio.Event()
        raft.observe(lambda _: self.notify())

    def hold(self) -> Awaitable[None] | None:
        """Returns what a call must await before it starts, or None."""
        return self._admit_call() if self._holds_calls else None

    @property
    def delays_commands(self) -> bool:
        return (self._holds_commands and self._raft.state is State.LEADER) or self._holds_calls

    async def admit_command(self) -> None:
        """Returns when a command may be proposed, which must follow without an ``await`` in between."""
        while self.delays_commands:
            await self.changed()

    @asynccontextmanager
    async def holding_commands(self) -> AsyncIterator[None]:
        """The context for a trial. Admits no command, which would void it, and no other trial."""
        while self._holds_commands:
            await self.changed()
        self._holds_commands = True
        try:
            yield
        finally:
            self._holds_commands = False
            self.notify()

    def changed(self) -> Awaitable[object]:
        return self._changed.wait()

    def notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    @property
    def _holds_calls(self) -> bool:
        raft, machine = self._raft, self._machine
        return machine.version < machine.level and raft.state is State.LEADER and self.settled_term != raft.term

    async def _admit_call(self) -> None:
        while self._holds_calls:
            await self.changed()
