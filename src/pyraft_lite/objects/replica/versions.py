"""What the members of a cluster can run, according to the versions that they have announced."""

import msgspec

from grpc_lite import system
from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.codec.calls.arguments import is_exact, split
from pyraft_lite.objects.codec.calls.forms import MismatchError, decode_shape
from pyraft_lite.objects.compat.formats import NEWEST, ClusterVersion, format_of
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Command, Member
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
        return self._ready_term == self._raft.term and self._machine.format is NEWEST

    async def prepare(self) -> None:
        """Returns when this node leads, and knows all announcements, which decide what is valid."""
        term = self._raft.term
        if self._ready_term != term:
            await self._raft.read_index()
            self._ready_term = term
            if not self._grace_until:
                self._grace_until = system.monotonic() + GRACE_PERIOD
        if self._machine.format is not NEWEST:
            await self.adopt()

    @property
    def announced(self) -> list[Member]:
        """The latest announcement of each member that has made one."""
        announced = []
        for server in self._raft.configuration:
            member = self._machine.members.get(server.id)
            if member is not None:
                announced.append(member)
        return announced

    def missing(self) -> set[str]:
        """Returns the members that keep the cluster from a version with exact calls."""
        if self._machine.format.has_exact_calls:
            return set()
        ready = {each.node for each in self.announced if format_of(each.version).has_exact_calls}
        return {server.id for server in self._raft.configuration} - ready

    def admit(self, method: Method, arguments: bytes) -> bytes:
        """Returns the arguments of a command in a format that all members decode without loss.

        Raises:
            UpgradeNeededError: There is none. The member would change the call, or stop.
        """
        count = len(split(arguments))
        announced = self.announced
        for member in announced:
            if member.node == self._raft.id:  # It has the method, though it may not have announced that yet.
                continue
            if member.commands.get(method.name, -1) < count:
                text = f"{method.name} is not available until node {member.node} has a newer version"
                raise UpgradeNeededError(text).because(Reason.LACKS_PARAMETER)
            if member.shapes.get(method.name, method.shape) != method.shape:
                _check_against_shape(member, method, arguments)
        if self._machine.format.has_exact_calls:
            return arguments
        if method.name not in self._machine.nesting:
            if not is_exact(arguments):
                return arguments
            is_mixed = any(not format_of(each.version).has_exact_calls for each in announced)
            if is_mixed or system.monotonic() > self._grace_until:
                compatible = method.arguments.to_compatible(arguments)
                if compatible:
                    return compatible
        self.require_exact_calls(method.name)
        return arguments

    def require_exact_calls(self, command: str) -> None:
        """Raises UpgradeNeededError for a call of a command, unless the cluster version has exact calls."""
        if not self._machine.format.has_exact_calls:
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
        lacking = set()
        if command in self._machine.nesting:
            lacking = self.missing()
        for member in self.announced:
            if member.commands.get(command) != 0 or member.version < ClusterVersion.TIMERS:
                lacking.add(member.node)
        return lacking

    def timer_notice(self) -> str:
        """Returns a sentence that names the members for which timed commands wait; "" if there are none."""
        commands = []
        members: set[str] = set()
        for method in self._machine.timed:
            lacking = self.lacking_timer(method.name)
            if lacking:
                commands.append(method.name)
                members |= lacking
        if not members:
            return ""
        return f"timed commands ({', '.join(commands)}) wait for a newer version on {', '.join(sorted(members))}"

    async def adopt(self, *, for_timers: bool = False) -> None:
        """Moves the cluster to the newest version that all members have announced.

        Args:
            for_timers: Do not wait for members that have never started, if the cluster still has the first version.
        """
        announced = self.announced
        known = min((each.version for each in announced), default=ClusterVersion.EXACT_STATE)
        has_silent_member = len(announced) < len(self._raft.configuration.servers)
        if has_silent_member and for_timers:
            known = min(known, ClusterVersion.EXACT_STATE)
        elif has_silent_member:
            known = min(known, ClusterVersion.FIRST)
        target = format_of(known)
        if target.version > self._machine.version:
            session = system.randbits(63)
            opening = Command(session)
            switch = Command(session, number=1, confirmed=1, method=target.switch)
            await self._raft.apply(msgspec.msgpack.encode(opening))
            await self._raft.apply(msgspec.msgpack.encode(switch))


def _check_against_shape(member: Member, method: Method, arguments: bytes) -> None:
    """Raises UpgradeNeededError if a member, whose version of a command has a different shape, cannot decode a call."""
    try:
        method.arguments.check_against(decode_shape(member.shapes[method.name]), arguments)
    except MismatchError as error:
        text = f"node {member.node} has a different version of {method.name}, which cannot decode this call"
        raise UpgradeNeededError(f"{text}: {error.describe(method.arguments.names)}; finish the upgrade") from None
