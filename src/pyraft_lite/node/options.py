"""How to run a node."""

from dataclasses import dataclass
from pathlib import Path

from grpc_lite.server.engines import ENGINES
from pyraft_lite.program.security import PLAINTEXT, Security
from pyraft_lite.runtime import Config

STATE_CHECKS = "repair", "report", "off"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """How to run a node.

    Attributes:
        raft: The configuration of Raft, with the node's id and address.
        directory: Holds the node's data.
        listen: Where to listen, ``host:port``.
        bootstrap: Begin a new cluster with this node as its only voter, unless the directory has data.
        peers: The addresses of all nodes, for a node that may be new: it joins their cluster, or begins one with them
            (R24). A member looks there for members that have moved (R27).
        join: The same, but never begins a cluster.
        nonvoter: With ``join``: join without a vote.
        restore: If all ``peers`` are empty, start their cluster from this backup (R26). Ignored if the node has data.
        exit_on_shutdown: Return from :meth:`Node.run` when an administrator shuts Raft down, or the node is removed.
        grpc_engine: The server, one of ``ENGINES``.
        http_address: Where to serve the page, metrics and probes, ``host:port``; None: nowhere.
        security: Encryption and authorization.
        owns_process: End on signals, at the latest after some seconds, and tell systemd when the node serves and stops.
            Only the main thread can do this.
        state_checks: What the nodes of a replicated class do about different states, one of ``STATE_CHECKS``.
        max_command_time: Seconds of CPU time after which a method of a replicated class is interrupted.
        version: The release of a replicated class, which the status shows.
    """

    raft: Config
    directory: Path
    listen: str
    bootstrap: bool = False
    peers: tuple[str, ...] = ()
    join: tuple[str, ...] = ()
    nonvoter: bool = False
    restore: Path | None = None
    exit_on_shutdown: bool = False
    grpc_engine: str = ENGINES[0]
    http_address: str | None = None
    security: Security = PLAINTEXT
    owns_process: bool = True
    state_checks: str = STATE_CHECKS[0]
    max_command_time: float = 60.0
    version: str = ""
