"""What a node reports about itself."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from grpc_lite import system
from pyraft_lite.core import RawNode, State, effects
from pyraft_lite.core.configuration import Configuration
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.messages import Peer
from pyraft_lite.core.replication import Progress
from pyraft_lite.runtime.api import Application, Timing
from pyraft_lite.runtime.config import Config
from pyraft_lite.runtime.fsm_runner import FsmRunner
from pyraft_lite.runtime.guard import Guard
from pyraft_lite.runtime.operations import OperationLimit, call_back
from pyraft_lite.runtime.snapshots import Snapshots
from pyraft_lite.runtime.stats import collect_stats
from pyraft_lite.runtime.writer import Writer


class Telemetry:
    """The state and the history of a node, for people, monitoring and other parts of the program.

    Attributes:
        failure: Why the node stopped by itself, or "".
        commits: The time from the proposal of a command to its commit, measured for one command at a time.
        snapshots_sent: How many snapshots each peer was sent, by id.
        milestones: The latest elections, membership changes and snapshots.
        elections: How often this node was elected, by cause.
        removed: Set when this node was removed from its cluster.
        limits: The limits of operations in flight.
        application: Set by a replicated class.
        guard: Set by an application that compares its replicas.
        notice: Returns a remark of the application for the status, or "".
    """

    _config: Config
    _core: RawNode
    _fsm: FsmRunner
    _snapshots: Snapshots
    _writer: Writer
    limits: Sequence[OperationLimit]

    def __init__(self) -> None:
        self.failure = ""
        self.commits = Timing()
        self.snapshots_sent: Counter[str] = Counter()
        self.milestones: deque[effects.Milestone] = deque(maxlen=50)
        self.elections: dict[str, int] = dict.fromkeys(effects.Cause, 0)
        self.removed = asyncio.Event()
        self.application: Application | None = None
        self.guard = Guard()
        self.notice: Callable[[], str] = str
        self._observers: list[Callable[[effects.RoleChanged], object]] = []
        self._member_observers: list[Callable[[], None]] = []

    @property
    def me(self) -> Peer:
        return self._core.me

    @property
    def id(self) -> str:
        return self._config.local_id

    @property
    def state(self) -> State:
        return self._core.state

    @property
    def leader(self) -> Peer:
        """The leader that this node knows, or ``Peer()``."""
        return self._core.leader or Peer()

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def term_start(self) -> int:
        """On the leader: the index of the first entry of its term. Otherwise 0."""
        return self._core.role.noop_index if isinstance(self._core.role, Leader) else 0

    @property
    def commit_index(self) -> int:
        return self._core.commit_index

    @property
    def writes(self) -> Timing:
        """The writes of the log to the disk."""
        return self._writer.timing

    @property
    def applies(self) -> Timing:
        """The batches of entries that the state machine has applied."""
        return self._fsm.timing

    @property
    def reads(self) -> Mapping[str, int]:
        """How many linearizable reads the leader's lease has permitted, and how many a quorum."""
        return self._core.reads

    @property
    def silences(self) -> dict[str, float]:
        """On the leader: seconds since each other server answered, by id."""
        now = system.boot_time()
        return {name: now - peer.contact for name, peer in self._peers.items()}

    @property
    def lags(self) -> dict[str, int]:
        """On the leader: how many entries each other server lacks, by id."""
        return {name: self.last_index - peer.match for name, peer in self._peers.items()}

    @property
    def _peers(self) -> Mapping[str, Progress]:
        role = self._core.role
        return role.replication.peers if isinstance(role, Leader) else {}

    @property
    def snapshot_time(self) -> float | None:
        """The Unix time of the latest snapshot that this node has stored, or None."""
        snapshot = self._core.snapshot
        return int(snapshot.id.rpartition("-")[2]) / 1000 if snapshot else None

    @property
    def freeze_time(self) -> float:
        """Seconds for which a snapshot keeps this node from applying entries."""
        return self._fsm.freeze_time

    @property
    def snapshot_error(self) -> str:
        """Why this node could not take a snapshot; "" after the next success."""
        return self._snapshots.error

    @property
    def snapshot_transfer_errors(self) -> dict[str, str]:
        """On the leader: why servers could not receive a snapshot that they need, by id, until one succeeds."""
        return {name: peer.last_error for name, peer in self._peers.items() if peer.snapshot_failures}

    @property
    def disk_full(self) -> bool:
        """Whether the disk has no room for new commands."""
        return self._core.disk_full

    @property
    def disk_hangs(self) -> bool:
        """Whether the disk has not finished a write for seconds."""
        return self._writer.disk_hangs

    @property
    def leader_commit(self) -> int:
        """The highest commit index that a leader has told this node; on the leader, its own."""
        return self.commit_index if self.state is State.LEADER else self._core.leader_commit

    @property
    def last_index(self) -> int:
        return self._core.log.last_index

    @property
    def applied_index(self) -> int:
        return self._fsm.applied_index

    @property
    def last_contact(self) -> float | None:
        """The Unix time of the last contact with the leader, or None. On the leader, the current time."""
        if self.state is State.LEADER:
            return system.unix_time()
        contact = self._core.last_contact
        return None if contact is None else system.unix_time() - system.boot_time() + contact

    @property
    def configuration(self) -> Configuration:
        """The latest configuration, even if it is not committed."""
        return self._core.configurations.latest

    @property
    def waits_for(self) -> str:
        """What this node waits for before it is a member; "" if it is one, or is new and an operator must add it."""
        formation = self._core.own_membership.formation
        if self.is_removed:
            return "removed from the cluster: add this node again, or stop it"
        return formation.state if formation and not self.configuration.names(self.id, self.me.disk_id) else ""

    @property
    def is_about_to_lead(self) -> bool:
        """Whether this node will elect itself: it is bootstrapping a cluster alone (R24), or is the only voter."""
        if self.state in (State.LEADER, State.SHUTDOWN) or self.leader.address:
            return False
        membership, latest = self._core.own_membership, self.configuration
        if not latest:
            return membership.formation is not None and membership.formation.nodes == (self.me.address,)
        return len(latest.voters) == 1 and membership.may_vote_in(latest)

    @property
    def is_removed(self) -> bool:
        """Whether this node was removed from its cluster, and has not been added again."""
        return self._core.own_membership.is_removed

    @property
    def awaited_leader(self) -> str:
        """The address of the leader that has to make this new node a member; "" if none is known."""
        return self._core.own_membership.formation.leader if self._core.own_membership.formation else ""

    @property
    def configuration_index(self) -> int:
        return self._core.configurations.latest_index

    def stats(self) -> dict[str, str]:
        """Returns statistics for people and monitoring, with hashicorp/raft's keys."""
        return collect_stats(self._core, system.boot_time(), self.applied_index, self._fsm.pending)

    def observe(self, observer: Callable[[effects.RoleChanged], object]) -> Callable[[], None]:
        """Calls ``observer`` at every change of the state, term or leader. Returns a function that removes it.

        Exceptions of the observer are logged.
        """
        self._observers.append(observer)
        return partial(self._observers.remove, observer)

    def observe_members(self, observer: Callable[[], None]) -> Callable[[], None]:
        """Calls ``observer`` when :attr:`configuration` or :attr:`waits_for` has changed. Returns its remover."""
        self._member_observers.append(observer)
        return partial(self._member_observers.remove, observer)

    def observe_applied(self, observer: Callable[[], None]) -> None:
        """Calls ``observer`` whenever :attr:`applied_index` has advanced."""
        self._fsm.observers.append(observer)

    def _tell(self, change: effects.RoleChanged) -> None:
        for observer in list(self._observers):
            call_back(observer, change)
