"""Runs a cluster of node processes on the loopback interface."""

import contextlib
import os
import random
import secrets
import signal
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Self, TypeVar

import grpc
from google.protobuf.message import Message

from grpc_lite import system
from pyraft_lite.core import State
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.pb import raft_admin_pb2
from pyraft_lite.runtime import bootstrap_cluster
from pyraft_lite.storage import FileSnapshotStore, JournaledStore

T = TypeVar("T")
M = TypeVar("M", bound=Message)

PATIENCE = 30.0
"""Seconds until a wait fails."""

POLL = 0.02
RPC_TIMEOUT = 2.0
OPERATION_TIMEOUT = 60.0

RESERVED_PORTS = 200
"""How many ports a process reserves: those that it has chosen last."""


class LocalClusterError(Exception):
    """A node or the cluster did not do what was expected. The message says where the logs are."""


@dataclass(slots=True)
class LocalNode:
    """A node and its process."""

    name: str
    address: str
    log: Path
    process: subprocess.Popen[bytes] | None = None

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None


class ProcessCluster(ABC):
    """Starts, stops and queries nodes that serve RaftAdmin. Kills all processes at the end of its context.

    Data and logs are in ``directory``. Every node gets ``flags``.
    """

    def __init__(self, directory: Path, names: Sequence[str], flags: Sequence[str] = ()) -> None:
        self.directory = directory
        self.flags = tuple(flags)
        directory.mkdir(parents=True, exist_ok=True)
        self.nodes = {
            name: LocalNode(name, f"127.0.0.1:{port}", directory / f"{name}.log")
            for name, port in zip(names, free_ports(len(names)), strict=True)
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes.values():
            if node.process is not None:
                node.process.kill()
                node.process.wait()

    @property
    def addresses(self) -> str:
        """The addresses of all nodes: ``host:port,host:port``."""
        return ",".join(node.address for node in self.nodes.values())

    @abstractmethod
    def command(self, node: LocalNode) -> list[str]:
        """Returns the command that runs a node."""

    def start(self, name: str, *flags: str) -> None:
        """Starts a node and waits until it serves. ``flags`` apply to this start only."""
        self.launch(name, *flags)
        self.wait_until_serving(name)

    def launch(self, name: str, *flags: str) -> None:
        """Starts a node and returns at once."""
        node = self.nodes[name]
        command = [*self.command(node), *self.flags, *flags]
        with node.log.open("ab") as log:
            node.process = self._run(command, log)

    @staticmethod
    def _run(command: list[str], log: IO[bytes]) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until_serving(self, name: str) -> None:
        """Waits until a launched node responds."""
        self.wait_for(lambda: self._serves(self.nodes[name]), f"{name} serves")

    def kill(self, name: str) -> None:
        """Kills a node with SIGKILL."""
        process = self._running(name)
        process.kill()
        process.wait()

    def stop(self, name: str) -> int:
        """Stops a node with SIGTERM; returns its exit code."""
        process = self._running(name)
        process.send_signal(signal.SIGTERM)
        return process.wait(PATIENCE)

    def pause(self, name: str) -> None:
        """Stops a node with SIGSTOP, as if its machine hung."""
        process = self._running(name)
        os.kill(process.pid, signal.SIGSTOP)
        _, status = os.waitpid(process.pid, os.WUNTRACED)
        if not os.WIFSTOPPED(status):
            process.returncode = os.waitstatus_to_exitcode(status)
            raise LocalClusterError(f"{name} does not run")

    def resume(self, name: str) -> None:
        """Continues a paused node."""
        self._running(name).send_signal(signal.SIGCONT)

    def operate(self, node: str, method: str, /, **fields: Any) -> int:
        """Runs an operation of RaftAdmin on a node; returns its index.

        Raises:
            LocalClusterError: The operation failed.
        """
        request = getattr(raft_admin_pb2, f"{method}Request")(**fields)
        try:
            token = self.ask(node, f"/RaftAdmin/{method}", request, raft_admin_pb2.Future)
            outcome = self.ask(node, "/RaftAdmin/Await", token, raft_admin_pb2.AwaitResponse, OPERATION_TIMEOUT)
        except grpc.RpcError as error:
            raise LocalClusterError(f"{method} on {node}: {error}") from error
        if outcome.error:
            raise LocalClusterError(f"{method} on {node}: {outcome.error}")
        return outcome.index

    def channel(self, name: str) -> grpc.Channel:
        """Returns a new channel, which the caller closes. An old one is slow to reconnect to a restarted node.

        It uses TLS if the variables RAFT_TLS_CERT, RAFT_TLS_KEY and RAFT_TLS_CA are set, as the programs do.
        """
        address = self.nodes[name].address
        options = (("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1))
        if "RAFT_TLS_CERT" not in os.environ:
            return grpc.insecure_channel(address, options)
        files = (Path(os.environ[f"RAFT_TLS_{each}"]).read_bytes() for each in ("CA", "KEY", "CERT"))
        return grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options)

    def ask(self, name: str, method: str, request: Message, response: type[M], timeout: float = RPC_TIMEOUT) -> M:
        """Calls ``/Service/Method`` of a node. Raises ``grpc.RpcError`` after ``timeout`` seconds, or if it fails."""
        with self.channel(name) as channel:
            call = channel.unary_unary(method, type(request).SerializeToString, response.FromString)
            answer: M = call(request, timeout=timeout)
            return answer

    def leader(self) -> str:
        """Waits for a leader and returns its name."""
        return self.wait_for(self._find_leader, "there is a leader")

    def state(self, name: str) -> State | None:
        """Returns the state of a node; None if it does not respond."""
        with contextlib.suppress(grpc.RpcError):
            response = self.ask(name, "/RaftAdmin/State", raft_admin_pb2.StateRequest(), raft_admin_pb2.StateResponse)
            return State(response.state)
        return None

    def applied_index(self, name: str) -> int | None:
        """Returns the applied index of a node; None if it does not respond."""
        request, response = raft_admin_pb2.AppliedIndexRequest(), raft_admin_pb2.AppliedIndexResponse
        with contextlib.suppress(grpc.RpcError):
            return self.ask(name, "/RaftAdmin/AppliedIndex", request, response).index
        return None

    def wait_until_equal(self) -> int:
        """Waits until all nodes have the same applied index; returns it."""

        def agreed() -> int | None:
            indexes = {self.applied_index(name) for name in self.nodes}
            return indexes.pop() if len(indexes) == 1 else None

        return self.wait_for(agreed, "all nodes have applied the same")

    def wait_for(self, condition: Callable[[], T | None], what: str) -> T:
        """Waits until ``condition`` returns something true, and returns that.

        Raises:
            LocalClusterError: The wait took longer than PATIENCE.
        """
        give_up = system.monotonic() + PATIENCE
        while not (value := condition()):
            if system.monotonic() > give_up:
                raise LocalClusterError(f"waited {PATIENCE:g} s in vain until {what}; see {self.directory}/*.log")
            time.sleep(POLL)
        return value

    def _find_leader(self) -> str | None:
        running = (name for name, node in self.nodes.items() if node.is_running)
        return next((name for name in running if self.state(name) is State.LEADER), None)

    def _serves(self, node: LocalNode) -> bool:
        if not node.is_running:
            raise LocalClusterError(f"{node.name} ended at once:\n{node.log.read_text()}")
        return self.state(node.name) is not None

    def _running(self, name: str) -> "subprocess.Popen[bytes]":
        process = self.nodes[name].process
        if process is None or process.poll() is not None:
            raise LocalClusterError(f"{name} does not run")
        return process


def begin_cluster(directory: Path, node_id: str, address: str) -> None:
    """Writes the first configuration of a cluster to the directory of its first node, which would otherwise first
    listen for some seconds (R24)."""
    with contextlib.closing(JournaledStore(directory, node_id)) as store:
        members = Configuration((Server(node_id, address),), secrets.token_hex(8))
        bootstrap_cluster(store, FileSnapshotStore(directory), members)


_reservations: deque[int] = deque()


def free_ports(count: int) -> list[int]:
    """Returns free ports on the loopback interface that stay free while their node is down.

    A UDP socket reserves each port: otherwise another test may choose the port of a killed node, and the nodes of one
    test join the cluster of the other.
    """
    ports: list[int] = []
    with contextlib.ExitStack() as held:
        while len(ports) < count:
            # Ephemeral ports begin above these.
            each, port = held.enter_context(socket.socket()), random.randrange(15_000, 32_000)
            with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as reservation:
                reservation.bind(("127.0.0.1", port))
                each.bind(("127.0.0.1", port))
                ports.append(port)
                _reservations.append(reservation.detach())
    while len(_reservations) > RESERVED_PORTS:
        os.close(_reservations.popleft())
    return ports
