"""What the members of a cluster can run, according to the versions that they have announced."""

import msgspec

from grpc_lite import system
from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.codec.calls.arguments import is_exact, split
from pyraft_lite.objects.codec.calls.forms import MismatchError, decode_shape
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import SWITCHES, ClusterVersion, Command, Member
from pyraft_lite.objects.methods import Method
from pyraft_lite.runtime import Raft

GRACE_PERIOD = 2.0
"""Seconds in which the first leader expects all members to announce themselves, and downgrades no call for them."""


class Versions:
    """Keeps entries out of the log that a member could not run.

    A member that has announced nothing has never started, and holds up only the calls that need a new cluster version.
    If it later starts with an older version, it stops at the first entry that it does not know.
    """

    def __init__(self, raft: Raft, machine: ObjectMachine) -> None:
        self._raft = raft
        self._machine = machine
        self._ready_term = 0  # A leader of this term has applied everything that previous leaders have committed.
        self._grace_until = 0.0
        self._waiting: set[str] = set()  # Commands that have needed a new cluster version.

    @property
    def is_prepared(self) -> bool:
        """Whether :meth:`prepare` has nothing to do."""
        return self._ready_term == self._raft.term and self._machine.version is ClusterVersion.EXACT_CALLS

    async def prepare(self) -> None:
        """Returns when this node leads, and knows all announcements, which decide what is valid."""
        if self._ready_term != (term := self._raft.term):
            await self._raft.read_index()
            self._ready_term = term
            self._grace_until = self._grace_until or system.monotonic() + GRACE_PERIOD
        if self._machine.version < ClusterVersion.EXACT_CALLS:
            await self.adopt()

    @property
    def announced(self) -> list[Member]:
        """The latest announcement of each member that has made one."""
        return [each for server in self._raft.configuration if (each := self._machine.members.get(server.id))]

    def missing(self) -> set[str]:
        """Returns the members that keep the cluster from its newest version."""
        if self._machine.version is ClusterVersion.EXACT_CALLS:
            return set()
        ready = {each.node for each in self.announced if each.version >= ClusterVersion.EXACT_CALLS}
        return {server.id for server in self._raft.configuration} - ready

    def admit(self, method: Method, arguments: bytes) -> bytes:
        """Returns the arguments of a command in a format that all members decode without loss.

        Raises:
            UpgradeNeededError: There is none. The member would change the call, or stop.
        """
        count, announced = len(split(arguments)), self.announced
        for each in announced:
            if each.node == self._raft.id:  # It has the method, though it may not have announced that yet.
                continue
            if each.commands.get(method.name, -1) < count:
                text = f"{method.name} is not available until node {each.node} has a newer version"
                raise UpgradeNeededError(text).because(Reason.LACKS_PARAMETER)
            if (shape := each.shapes.get(method.name, method.shape)) != method.shape:
                try:
                    method.arguments.check_against(decode_shape(shape), arguments)
                except MismatchError as error:
                    text = f"node {each.node} has a different version of {method.name}, which cannot decode this call"
                    raise UpgradeNeededError(
                        f"{text}: {error.describe(method.arguments.names)}; finish the upgrade"
                    ) from None
        if self._machine.version is not ClusterVersion.EXACT_CALLS and method.name not in self._machine.nesting:
            if not is_exact(arguments):
                return arguments
            is_mixed = any(each.version < ClusterVersion.EXACT_CALLS for each in announced)
            if (is_mixed or system.monotonic() > self._grace_until) and (
                old := method.arguments.to_compatible(arguments)
            ):
                return old
        self.require_newest(method.name)
        return arguments

    def require_newest(self, command: str) -> None:
        """Raises UpgradeNeededError for a call of a command, unless the cluster has the newest version."""
        if self._machine.version is not ClusterVersion.EXACT_CALLS:
            self._waiting.add(command)
            text = f"waiting for a new cluster version: {command} needs {self._need()}"
            raise UpgradeNeededError(text).because(Reason.AWAITS_VERSION)

    def call_notice(self) -> str:
        """Returns a sentence that names the members for which calls have waited; "" if there are none."""
        if not (self._waiting and self.missing()):
            return ""
        return f"calls ({', '.join(sorted(self._waiting))}) need {self._need()}"

    def _need(self) -> str:
        return f"pyraft-lite 0.12 on all members: start, upgrade or remove {', '.join(sorted(self.missing()))}"

    def lacking_timer(self, command: str) -> set[str]:
        """Returns the members that lack a command without parameters, timed commands, or the version it needs."""
        missing = self.missing() if command in self._machine.nesting else set()
        return missing | {
            each.node
            for each in self.announced
            if each.commands.get(command) != 0 or each.version < ClusterVersion.TIMERS
        }

    def timer_notice(self) -> str:
        """Returns a sentence that names the members for which timed commands wait; "" if there are none."""
        waiting = {each.name: older for each in self._machine.timed if (older := self.lacking_timer(each.name))}
        members = ", ".join(sorted(set().union(*waiting.values())))
        return members and f"timed commands ({', '.join(waiting)}) wait for a newer version on {members}"

    async def adopt(self, *, for_timers: bool = False) -> None:
        """Moves the cluster to the newest version that all members have announced.

        Args:
            for_timers: Do not wait for members that have never started, if the cluster still has the first version.
        """
        announced = self.announced
        known = min((each.version for each in announced), default=ClusterVersion.EXACT_STATE)
        if len(announced) < len(self._raft.configuration.servers):
            known = min(known, ClusterVersion.EXACT_STATE if for_timers else ClusterVersion.FIRST)
        if switches := [name for name, version in SWITCHES.items() if self._machine.version < version <= known]:
            session = system.randbits(63)
            for command in (Command(session), Command(session, 1, 1, switches[-1])):
                await self._raft.apply(msgspec.msgpack.encode(command))
