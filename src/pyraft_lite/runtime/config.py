"""The configuration of one node. All times are in seconds."""

from dataclasses import dataclass, field
from numbers import Number

from grpc_lite.durations import store_in_seconds
from pyraft_lite.core import Settings
from pyraft_lite.core.arguments import check_type

MIN_SNAPSHOT_INTERVAL = 0.005


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The configuration of one node. A duration is in seconds, or a ``timedelta``. The defaults follow hashicorp/raft.

    Attributes:
        local_id: The node's id in the cluster. Never change it, and never reuse it for a different node.
        local_address: The ``host:port`` at which peers reach the node.
        settings: The timeouts and limits of the Raft protocol. Unless you set its ``trailing_logs``, the trailing
            entries are limited to 64 MiB, or to the size of the snapshot if that is larger and the state machine is not
            a ``SqliteFSM``. If you set it, the node keeps that many entries whatever their size.
        snapshot_interval: The time between checks whether a snapshot is due, in seconds. Each wait is randomized to up
            to twice this value, so that nodes take their snapshots at different times.
        snapshot_threshold: The number of new log entries that makes a snapshot due. Regardless of this number and of
            the interval, a snapshot is also due when a restart would replay much more log than it would load state.
            A start therefore replays at most about 100,000 small entries, or as many bytes as a large state holds,
            unless this number is above 100,000. With a database on disk, both rules scale with the state: the size
            limit is a quarter of the last snapshot, but at least 20 MiB, and this number also waits for that quarter.
        apply_on_loop: Whether to call :meth:`FSM.apply` on the event loop, which saves a thread switch. Use this only
            if ``apply`` takes microseconds and never blocks, because it delays everything else, including heartbeats.
            A stuck command also blocks the status and the metrics: the node appears unreachable, and only its log names
            the entry. Pass this option to :func:`node_program`, for a plain :class:`FSM` only.
        max_proposals: The maximum number of commands in flight, from :meth:`Raft.apply` until they are applied. Further
            commands fail with :class:`OverloadedError`. :meth:`Raft.apply_all` has a separate limit of the same size.
        max_proposal_bytes: The maximum total size of these commands, in bytes.
        max_reads: The maximum number of linearizable reads in flight.

    Raises:
        ValueError: A value is out of range.
        TypeError: A value has the wrong type.
    """

    local_id: str
    local_address: str
    settings: Settings = field(default_factory=Settings)
    snapshot_interval: float = 120.0
    snapshot_threshold: int = 8192
    apply_on_loop: bool = False
    max_proposals: int = 4096
    max_proposal_bytes: int = 64 * 1024 * 1024
    max_reads: int = 8192

    def __post_init__(self) -> None:
        if not self.local_id:
            raise ValueError("local_id is empty, must be the node's name in the cluster")
        if not self.local_address:
            raise ValueError("local_address is empty, must be host:port")
        check_type("local_id", self.local_id, str)
        check_type("local_address", self.local_address, str)
        check_type("settings", self.settings, Settings)
        store_in_seconds(self, "snapshot_interval")
        check_type("snapshot_interval", self.snapshot_interval, Number)
        if not self.snapshot_interval >= MIN_SNAPSHOT_INTERVAL:
            raise ValueError(
                f"snapshot_interval is {self.snapshot_interval:g} s, must be at least {MIN_SNAPSHOT_INTERVAL:g} s"
            )
        for name in ("snapshot_threshold", "max_proposals", "max_proposal_bytes", "max_reads"):
            check_type(name, getattr(self, name), Number)
            if getattr(self, name) < 1:
                raise ValueError(f"{name} is {getattr(self, name)}, must be at least 1")
