"""Lets the leader commit each migration as soon as all members have it."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

from pyraft_lite.core.errors import CommandTooLargeError, DiskFullError, RaftError
from pyraft_lite.node.node import Node
from pyraft_lite.runtime import State
from pyraft_lite.sqlite import migrations
from pyraft_lite.sqlite.errors import Failure

POLL_INTERVAL = 0.5
"""Seconds between two attempts while a migration is pending."""

MAX_MESSAGE = 200
"""Characters of a migration's error in the status. The log has all."""

logger = logging.getLogger("node")


class Upgrades:
    """Runs on every node, and acts on the leader.

    Args:
        scripts: The program's migrations.
        version: Returns the number of migrations that this node's database has had.
    """

    def __init__(self, node: Node, scripts: Sequence[str], version: Callable[[], int]) -> None:
        self._node = node
        self._raft = node.raft
        self._scripts = scripts
        self._version = version
        self._settled_term = 0  # The last term in which this leader has committed all that it could.
        self._failure: tuple[int, int, Failure] | None = None  # The term and the number of the migration.
        self._changed = asyncio.Event()
        self._raft.observe(lambda _: self._notify())
        self._raft.supervise("committing migrations", self._run())

    @property
    def holds_calls(self) -> bool:
        """This node is a new leader that may still have a migration to commit."""
        raft = self._raft
        return self._version() < len(self._scripts) and raft.state is State.LEADER and self._settled_term != raft.term

    async def admit(self) -> None:
        """Waits while :attr:`holds_calls`."""
        while self.holds_calls:
            await self._changed.wait()

    def failures(self) -> dict[str, str]:
        """Returns the migration that has failed under this leader, with its error."""
        if self._failure is None:
            return {}
        term, number, failure = self._failure
        if term != self._raft.term or self._raft.state is not State.LEADER:
            return {}
        return {f"migration {number}": f"{failure.type_name} ({' '.join(failure.message.split())[:MAX_MESSAGE]})"}

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _run(self) -> None:
        while self._version() < len(self._scripts):
            term = self._raft.term
            if self._raft.state is State.LEADER and not self.failures():
                try:
                    await self._commit_available(term)
                except DiskFullError:  # Reads must still work.
                    self._settled_term = term
                except RaftError as error:  # The next leader continues, or this one in a moment.
                    logger.debug("could not commit a migration: %s", error)
                else:
                    self._settled_term = term
                self._notify()
            if self._raft.term == term:
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_INTERVAL):
                        await self._changed.wait()
        self._notify()

    async def _commit_available(self, term: int) -> None:
        if self._settled_term != term:
            await self._raft.read_index()  # Applies the migrations of previous leaders.
        while (number := self._version() + 1) <= len(self._scripts) and await self._node.lowest_level() >= number:
            data = migrations.Migration(number, self._scripts[number - 1]).encode()
            try:
                outcome = (await self._raft.apply(data, migrations.EXTENSIONS)).response
            except CommandTooLargeError as error:
                outcome = Failure.of(error)
            if isinstance(outcome, Failure):
                self._failure = term, number, outcome
                return
