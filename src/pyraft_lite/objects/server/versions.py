"""What the members of a cluster can run, according to the versions that they have announced."""

import msgspec

from grpc_lite import system
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.messages import NEW_RULES, RULES, Announcement, Command
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.runtime import Raft

_ARGUMENTS = msgspec.msgpack.Decoder(list[msgspec.Raw])


class Versions:
    """Keeps entries out of the log that a member could not run.

    A member that has announced nothing has never started, and holds up no command. If it later starts with an older
    version, it stops at the first entry that it does not know.
    """

    def __init__(self, raft: Raft, machine: ObjectMachine) -> None:
        self._raft = raft
        self._machine = machine
        self._ready_term = 0  # A leader of this term has applied everything that previous leaders have committed.

    async def prepare(self) -> None:
        """Returns when this node leads, and knows all announcements, which decide what is valid."""
        if self._ready_term != (term := self._raft.term):
            await self._raft.read_index()
            self._ready_term = term
        if self._machine.rules == 1:
            await self.adopt_rules()

    @property
    def announced(self) -> list[Announcement]:
        """The latest announcement of each member that has made one."""
        return [each for server in self._raft.configuration if (each := self._machine.announced.get(server.id))]

    def check(self, command: Command) -> None:
        """Rejects a command that a member lacks: that node could not run it, and would stop."""
        arguments = len(_ARGUMENTS.decode(command.arguments))
        for each in self.announced:
            if each.commands.get(command.method, -1) < arguments:
                raise UpgradeNeededError(
                    f"{command.method} is not available until node {each.node} has a newer version"
                )

    async def adopt_rules(self, *, wait_for_all: bool = True) -> None:
        """Moves the cluster to the newest format version, unless a member lacks it.

        Args:
            wait_for_all: Do nothing until every member has announced its version.
        """
        is_early = wait_for_all and len(self.announced) < len(self._raft.configuration.servers)
        if self._machine.rules == 1 and not is_early and all(x.commands.get(RULES, 1) > 1 for x in self.announced):
            session = system.randbits(63)
            for command in (Command(session), Command(session, 1, 1, NEW_RULES)):
                await self._raft.apply(msgspec.msgpack.encode(command))
