"""How to run a node."""

from dataclasses import dataclass
from pathlib import Path

from grpc_lite.server.engines import ENGINES
from pyraft_lite.program.security import PLAINTEXT, Security
from pyraft_lite.runtime import Config

STATE_CHECKS = "repair", "report", "off"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """The options of a :class:`Node`.

    Attributes:
        raft: The Raft configuration, including the node's id and address.
        directory: The node's data directory.
        listen: The ``host:port`` on which the gRPC server listens.
        bootstrap: Whether to bootstrap a new cluster with this node as its only voter. Ignored if the node has data.
        peers: The addresses of all nodes. A new node joins their cluster, or forms one with them if there is none
            (R24). An existing member uses the list to find members that have moved (R27).
        join: Like ``peers``, but the node only joins an existing cluster and never forms one.
        nonvoter: Whether to join as a nonvoter. Use it with ``join``.
        restore: A backup from which to form a new cluster if all ``peers`` are empty (R26). Ignored if the node has
            data.
        exit_on_shutdown: Whether :meth:`Node.run` returns when an administrator shuts Raft down or removes the node.
        grpc_engine: The gRPC server implementation, ``"asyncio"`` or ``"grpcio"``.
        http_address: The ``host:port`` for the status page, metrics and probes. None disables the HTTP server.
        security: The TLS and authorization settings.
        owns_process: Whether the node manages the process. It then stops on signals, forces an exit if stopping takes
            more than a few seconds, and notifies systemd when it is ready and when it stops. This requires the main
            thread.
        state_checks: How the nodes of a replicated class handle divergence, one of ``"repair"``, ``"report"`` and
            ``"off"``.
        max_command_time: The CPU time after which a method of a replicated class is interrupted, in seconds.
        version: The release of a replicated class, which the cluster status shows.
        history: How far back the history of a replicated class reaches, in seconds. 0 keeps none.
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
    history: float = 0.0
