"""Queries whose latest results clients watch."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from typing import NamedTuple

import msgspec

from grpc_lite import system
from pyraft_lite.core.effects import RoleChanged, State
from pyraft_lite.node.services.watches import Watches
from pyraft_lite.objects.messages import Watch
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.runtime import Raft

PAUSES = 9
"""How much longer than the queries took the node waits before it runs them again."""

ISOLATION = 2.0
"""Seconds without a leader after which a node sends its watchers to other nodes, which may have newer results."""

RETURN = 0.5
"""The same for watchers that come to such a node, perhaps again."""


class _Result(NamedTuple):
    """A response. The query saw a state between two indexes: the applied index advances only after a batch."""

    response: bytes
    applied: int
    committed: int


class WatchedQueries:
    """Runs each watched query after a change of the state, once for all its watchers."""

    def __init__(self, raft: Raft, machine: ObjectMachine) -> None:
        self._raft = raft
        self._machine = machine
        self._watchers: Counter[tuple[str, bytes]] = Counter()  # By method and arguments.
        self._results: dict[tuple[str, bytes], _Result] = {}
        self._watches = Watches()
        self._pause = 0.0
        self._loop = asyncio.get_running_loop()
        self._is_planned = False
        self._isolation: asyncio.TimerHandle | None = None
        raft.observe_applied(self._plan)
        raft.observe(self._role_changed)
        self._role_changed(RoleChanged(raft.state, raft.term, raft.leader))  # A new node may never find a leader.

    async def follow(self, watch: Watch) -> AsyncGenerator[tuple[int, bytes], None]:
        """Yields the result of a query, then its latest result after each change, with an index of the log.

        A client that continues on a different node passes the index, and gets no older state (G6).
        """
        key = watch.method, bytes(watch.arguments)
        self._watchers[key] += 1
        try:
            self._run(key)
            async for response in self._watches.follow(
                lambda: self._results[key].response if self._results[key].applied >= watch.after else None
            ):
                if response is not None:
                    yield self._results[key].committed, response
        finally:
            self._watchers[key] -= 1
            if not self._watchers[key]:
                del self._watchers[key], self._results[key]

    def _run(self, key: tuple[str, bytes]) -> None:
        method, applied = self._machine.methods[key[0]], self._raft.applied_index
        response = self._machine.query(method, msgspec.Raw(key[1]), applied)
        # A staged backup has no index yet, but is newer than an empty node.
        self._results[key] = _Result(response, applied, max(self._raft.commit_index, 1))

    def _plan(self) -> None:
        if self._watchers and not self._is_planned:
            self._is_planned = True
            self._loop.call_later(self._pause, self._run_all)

    def _run_all(self) -> None:
        self._is_planned = False
        if self._machine.interruptions.refusal:  # The repair changes the applied index, which plans the next run.
            return
        began = system.monotonic()
        for key in self._watchers:
            self._run(key)
        self._pause = PAUSES * (system.monotonic() - began)
        self._watches.wake()

    def _role_changed(self, change: RoleChanged) -> None:
        is_isolated = not change.leader.address
        if change.state is State.SHUTDOWN:
            self._watches.close()
            is_isolated = False
        if is_isolated and self._isolation is None:
            self._isolation = self._loop.call_later(ISOLATION, self._send_away)
        elif not is_isolated and self._isolation is not None:
            self._isolation.cancel()
            self._isolation = None

    def _send_away(self) -> None:
        """Ends all streams. Their clients continue on another node."""
        self._watches.close()
        self._watches = Watches()
        self._isolation = self._loop.call_later(RETURN, self._send_away)
