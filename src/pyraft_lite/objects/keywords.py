"""The types of the keyword arguments of :meth:`Replicated.node`."""

from collections.abc import Iterable
from datetime import timedelta
from os import PathLike
from typing import TypedDict

Duration = float | timedelta | str


class NodeKeywords(TypedDict, total=False):
    """The flags of a node's program; see ``docs/programs.md``. None selects the default."""

    id: str | None
    bootstrap: bool | None
    join: str | Iterable[str] | None
    nonvoter: bool | None
    restore: str | PathLike[str] | None
    listen: str | None
    http_address: str | None
    exit_on_shutdown: bool | None
    heartbeat_timeout: Duration | None
    election_timeout: Duration | None
    leader_lease_timeout: Duration | None
    commit_timeout: Duration | None
    snapshot_interval: Duration | None
    snapshot_threshold: int | str | None
    trailing_logs: int | str | None
    max_append_entries: int | str | None
    state_checks: str | None
    max_command_time: Duration | None
    grpc_engine: str | None
    tls_cert: str | PathLike[str] | None
    tls_key: str | PathLike[str] | None
    tls_ca: str | PathLike[str] | None
    tls_mode: str | None
    tls_server_name: str | None
    tls_peer_names: str | Iterable[str] | None
    tls_admin_names: str | Iterable[str] | None
