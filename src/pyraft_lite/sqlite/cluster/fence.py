"""Keeps release 0.16 away from transactions, whose entries it would silently skip.

The first transaction that writes is preceded by a *fence*: a migration with a number that no program has. That release
stops there. The fence also raises the format of the database, so that it rejects the file and its snapshots too.
"""

import logging
from collections.abc import Awaitable, Callable
from math import inf

from grpc_lite import system
from pyraft_lite.core.errors import OverloadedError
from pyraft_lite.node.members import ask_other_members
from pyraft_lite.node.node import Node
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.machine.machine import SqliteMachine
from pyraft_lite.status.migrations import describe_old_members, runs_transactions

REFUSAL_TIME = 1.0
"""Seconds for which a refusal stands. Commands wait while the leader asks the members."""

logger = logging.getLogger("node")


class Fence:
    """Acts on the leader."""

    def __init__(self, node: Node, machine: SqliteMachine) -> None:
        self._node = node
        self._machine = machine
        self._obstacle = ""
        self._asked_at = -inf

    async def commit(self, apply: Callable[[bytes], Awaitable[object]]) -> None:
        """Commits the fence with ``apply``.

        Raises:
            OverloadedError: It would stop a member that answers, or possibly a majority.
        """
        if not self._obstacle or system.monotonic() - self._asked_at > REFUSAL_TIME:
            self._obstacle = await self._find_obstacle()
            self._asked_at = system.monotonic()
        self._machine.transactions_wait = bool(self._obstacle)
        if self._obstacle:
            raise OverloadedError(self._obstacle)
        while not self._machine.allows_transactions:  # A membership change may void the entry.
            await apply(migrations.Migration(migrations.FENCE, "", 0, self._node.raft.last_proposed_index).encode())
        logger.info("enabled transactions, which need pyraft-lite 0.17 or newer on all nodes")

    async def _find_obstacle(self) -> str:
        raft = self._node.raft
        statuses = await ask_other_members(raft, self._node.channel)
        if old := [name for name, status in sorted(statuses.items()) if not runs_transactions(status)]:
            return describe_old_members(old)
        voters = raft.configuration.voters
        silent = [each.id for each in voters if each.id != raft.id and each.id not in statuses]
        if 2 * len(silent) >= len(voters):
            return f"the first transaction waits for {' or '.join(silent)} to report its version"
        return ""
