"""The read-only half of a ``Raft``. Nothing here posts an event, or changes the node."""

from collections.abc import Mapping

from grpc_lite import system
from pyraft_lite.core import RawNode, State
from pyraft_lite.core.configuration import Configuration
from pyraft_lite.core.errors import NotLeaderError
from pyraft_lite.core.follower import MUST_CATCH_UP
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.messages import Peer
from pyraft_lite.core.progress import Progress
from pyraft_lite.runtime.calls.proposals import Proposals
from pyraft_lite.runtime.config import Config
from pyraft_lite.runtime.effects.snapshots import Snapshots
from pyraft_lite.runtime.effects.writer import Writer
from pyraft_lite.runtime.machine.fsm_runner import FsmRunner
from pyraft_lite.runtime.properties.stats import collect_stats


class RaftStatus:
    """What a node knows of itself and its peers. ``Raft`` sets these attributes."""

    _config: Config
    _core: RawNode
    _fsm: FsmRunner
    _proposals: Proposals
    _snapshots: Snapshots
    _writer: Writer

    @property
    def me(self) -> Peer:
        """This node's id, address, cluster id and disk id."""
        return self._core.me

    @property
    def id(self) -> str:
        """This node's id in the cluster."""
        return self._config.local_id

    @property
    def state(self) -> State:
        """This node's current role."""
        return self._core.state

    @property
    def leader(self) -> Peer:
        """The leader as far as this node knows, or an empty ``Peer()`` if it knows none."""
        return self._core.leader or Peer()

    @property
    def term(self) -> int:
        """The current term."""
        return self._core.term

    @property
    def term_start(self) -> int:
        """The index of the first entry of the current term if this node is the leader, otherwise 0."""
        return self._core.role.noop_index if isinstance(self._core.role, Leader) else 0

    def log_time(self) -> int:
        """Returns the ``Entry.appended_at`` that a command would get now, in nanoseconds since the Unix epoch.

        A job compares it with the deadlines that commands have stored. It follows the clocks of a majority of the
        voters, so it can differ from this node's clock. If it is ahead of theirs, it advances at half speed. In that
        case, it can also jump backward if a new leader has compacted its whole log.

        Raises:
            NotLeaderError: This node is not the leader.
        """
        role = self._core.role
        if not isinstance(role, Leader):
            raise NotLeaderError
        wall, now = system.unix_time(), system.boot_time()  # In the driver's order.
        return role.log_time(now, wall - now)

    @property
    def commit_index(self) -> int:
        """The index of the last entry that this node knows to be committed."""
        return self._core.commit_index

    @property
    def reads(self) -> Mapping[str, int]:
        """The number of linearizable reads, by how leadership was confirmed (``"lease"`` or ``"quorum"``)."""
        return self._core.reads

    @property
    def silences(self) -> dict[str, float]:
        """The time in seconds since each peer last answered, by id. Empty unless this node is the leader."""
        now = system.boot_time()
        return {name: now - peer.heard for name, peer in self._peers.items()}

    @property
    def lags(self) -> dict[str, int]:
        """The number of entries that each peer lacks, by id. Empty unless this node is the leader."""
        return {name: self.last_index - peer.match for name, peer in self._peers.items()}

    @property
    def stalls(self) -> dict[str, str]:
        """Why peers receive no entries although they answer heartbeats, by id (R28). Empty unless this node leads."""
        return {name: peer.last_error for name, peer in self._peers.items() if peer.is_stalled}

    @property
    def leader_error(self) -> str:
        """Why this follower cannot connect to its leader although heartbeats arrive, or an empty string (R29)."""
        return self._core.probes.error if self.state is State.FOLLOWER and self._core.leader else ""

    @property
    def _is_kept_from_campaigning(self) -> bool:
        return self._core.leader is None and self._core.own_membership.must_catch_up

    @property
    def _peers(self) -> Mapping[str, Progress]:
        role = self._core.role
        return role.replication.peers if isinstance(role, Leader) else {}

    @property
    def snapshot_time(self) -> float | None:
        """The Unix time in seconds of the latest snapshot that this node has stored, or None."""
        snapshot = self._core.snapshot
        return snapshot.taken_at if snapshot else None

    @property
    def freeze_time(self) -> float:
        """The estimated time for which taking a snapshot keeps this node from applying entries, in seconds."""
        return self._fsm.freeze_time

    @property
    def snapshot_error(self) -> str:
        """The reason why this node's last snapshot failed, or an empty string once one succeeds."""
        return self._snapshots.error

    @property
    def redacted_snapshot_error(self) -> str:
        """The same as :attr:`snapshot_error`, without the text of an exception that the state machine raised."""
        return self._snapshots.redacted_error

    @property
    def snapshot_transfer_errors(self) -> dict[str, str]:
        """The reason why each peer failed to receive a snapshot that it needs, by id.

        An item remains until a transfer to that peer succeeds. Empty unless this node is the leader.
        """
        return {name: peer.last_error for name, peer in self._peers.items() if peer.snapshot_failures}

    @property
    def disk_full(self) -> bool:
        """Whether the disk is too full for new commands."""
        return self._core.disk_full

    @property
    def peer_disk_full(self) -> bool:
        """Whether the disk of a peer is too full for new commands. False unless this node is the leader."""
        role = self._core.role
        return isinstance(role, Leader) and bool(role.replication.full_disks)

    @property
    def disk_hangs(self) -> bool:
        """Whether a disk write has been pending for more than 3 seconds."""
        return self._writer.disk_hangs

    @property
    def leader_commit(self) -> int:
        """The highest commit index that this node has received from a leader, or its own if it is the leader."""
        return self.commit_index if self.state is State.LEADER else self._core.leader_commit

    @property
    def last_index(self) -> int:
        """The index of the last entry in this node's log, committed or not."""
        return self._core.log.last_index

    @property
    def applied_index(self) -> int:
        """The index of the last entry that this node has applied."""
        return self._fsm.applied_index

    @property
    def last_contact(self) -> float | None:
        """The Unix time in seconds of the last contact with a leader, or None. The leader reports the current time."""
        if self.state is State.LEADER:
            return system.unix_time()
        contact = self._core.last_contact
        return None if contact is None else system.unix_time() - system.boot_time() + contact

    @property
    def configuration(self) -> Configuration:
        """The latest cluster membership, even if it is not committed yet."""
        return self._core.configurations.latest

    @property
    def waits_for(self) -> str:
        """A description of what this node needs in order to become a member.

        It is empty if the node is a member, or if it is new and only an operator can add it.
        """
        formation = self._core.own_membership.formation
        if self.is_removed:
            return "removed from the cluster: add this node again, or stop it"
        if self._is_kept_from_campaigning:
            return f"it {MUST_CATCH_UP}"
        is_listed = self.configuration.names(self.id, self.me.disk_id, unknown_matches=True)
        if formation is None or is_listed:
            return ""
        if leader := formation.check.rejected_leader(system.boot_time()):
            return f"it rejects the leader at {leader} because of its --peers or --join: see its log"
        return formation.state

    @property
    def is_about_to_lead(self) -> bool:
        """Whether this node will elect itself, because it bootstraps a cluster alone (R24) or is the only voter."""
        if self.state in (State.LEADER, State.SHUTDOWN) or self.leader.address:
            return False
        membership, latest = self._core.own_membership, self.configuration
        if not latest:
            return membership.formation is not None and membership.formation.nodes == (self.me.address,)
        return membership.is_sole_voter

    @property
    def is_removed(self) -> bool:
        """Whether this node was removed from its cluster and has not been added again."""
        return self._core.own_membership.is_removed

    @property
    def awaited_leader(self) -> str:
        """The address of the leader that has yet to add this new node, or an empty string if none is known."""
        return self._core.own_membership.formation.leader if self._core.own_membership.formation else ""

    @property
    def configuration_index(self) -> int:
        """The log index of :attr:`configuration`."""
        return self._core.configurations.latest_index

    def stats(self) -> dict[str, str]:
        """Returns statistics for operators and monitoring, with the keys and formats of hashicorp/raft."""
        return collect_stats(self._core, system.boot_time(), self.applied_index, self._fsm.pending)
