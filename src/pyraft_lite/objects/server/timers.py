"""Commands that the leader runs once per period."""

import asyncio
import logging
from typing import cast

import msgspec

from grpc_lite import system
from pyraft_lite.core.errors import RaftError
from pyraft_lite.objects.messages import ClusterVersion
from pyraft_lite.objects.server.checks.leadership import Leadership
from pyraft_lite.objects.server.machine import ObjectMachine, log_error
from pyraft_lite.objects.server.versions import Versions
from pyraft_lite.runtime import Raft, State

LONGEST_PAUSE = 1.0
"""Seconds between two looks at the clock. A new leader runs late commands after that time."""

logger = logging.getLogger("node")


class Timers:
    """Proposes the timed commands that are due, while this node leads (G7).

    Two leaders may propose the same command. It takes effect only if it is due by the clock of the log.
    """

    def __init__(self, raft: Raft, machine: ObjectMachine, versions: Versions, leadership: Leadership) -> None:
        self._leadership = leadership
        self._raft = raft
        self._machine = machine
        self._versions = versions
        self._periods = {method.name: method.every for method in machine.methods.values() if method.every}
        self._logged = ""

    async def run(self) -> None:
        while self._periods:
            now = system.unix_time()
            await asyncio.sleep(min(LONGEST_PAUSE, *(every - now % every for every in self._periods.values())))
            try:
                if self._raft.state is State.LEADER:
                    await self._run_due()
            except RaftError as error:  # The next leader runs them, or this one in a moment.
                logger.info("could not run the timed commands: %s", error)

    async def _run_due(self) -> None:
        await self._versions.prepare()
        if (notice := self.notice()) and notice != self._logged:
            logger.warning("%s", notice)
        self._logged = notice
        for command in self._machine.due(self._machine.time):
            if not self._older_members(command.method):
                # A member that starts later with version 0.1.0 stops at this entry. It would skip the timed command.
                await self._versions.adopt(for_timers=True)
                await self._leadership.admit_command()
                applied = await self._raft.apply(msgspec.msgpack.encode(command))
                log_error(command, cast(bytes, applied.response))

    def notice(self) -> str:
        """Returns a sentence that names the members for which timed commands wait; "" if there are none."""
        waiting = {name: older for name in self._periods if (older := self._older_members(name))}
        members = ", ".join(sorted(set().union(*waiting.values())))
        return members and f"timed commands ({', '.join(waiting)}) wait for a newer version on {members}"

    def _older_members(self, command: str) -> set[str]:
        """Returns the members that lack a command without parameters, timed commands, or the version it needs."""
        missing = self._versions.missing() if command in self._machine.nesting else set()
        return missing | {
            each.node
            for each in self._versions.announced
            if each.commands.get(command) != 0 or each.version < ClusterVersion.TIMERS
        }
