"""The systems under test: clusters of raft-example, of Go nodes on hashicorp/raft, and of etcd."""

import contextlib
import json
import os
import re
import socket
import sys
import urllib.request
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from unittest.mock import patch

from grpc_lite.addresses import split_address
from pyraft_lite.core import State
from pyraft_lite.pb.raft_admin_pb2 import AppliedIndexRequest
from pyraft_lite.pb.raft_admin_pb2_grpc import RaftAdminStub
from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalNode, free_ports
from tests.support.certificates import Authority
from tests.support.example_cluster import ExampleCluster

ROOT = Path(__file__).resolve().parents[2]
GO_PROGRAMS = ROOT / "build" / "interop" / "bin"
GO_MODULE = ROOT / "tests" / "interop" / "go" / "go.mod"

NODES = ("nodeA", "nodeB", "nodeC")
HTTP_TIMEOUT = 1.0


class BenchCluster(ExampleCluster):
    """Nodes of raft-example with default settings.

    Subclasses run other systems. ``write``, ``read`` and ``linearizable_read`` are the load generator's names for
    their requests, or None if it has no such request.
    """

    title = "raft-example"
    program: Sequence[str] = (sys.executable, "-m", "raftexample.raft_example")
    write = "add_word"
    read = "get_words"
    linearizable_read: str | None = "get_words_quorum"

    def environment(self) -> contextlib.AbstractContextManager[object]:
        """Sets the variables that the nodes and their clients need."""
        return contextlib.nullcontext()

    def command(self, node: LocalNode) -> list[str]:
        return [
            *self.program,
            *("--raft_id", node.name, "--address", node.address, "--raft_data_dir", str(self.directory)),
        ]

    def called_node(self, leader: LocalNode) -> LocalNode:
        """Returns the node that the load generator calls."""
        return leader

    def transfer_leadership(self, leader: str) -> None:
        """Transfers leadership to another node."""
        self.operate(leader, "LeadershipTransfer")

    def wait_until_applied(self, name: str, index: int) -> None:
        """Waits until a node has applied an index. All questions use one channel, to leave the CPU to the nodes."""
        with self.channel(name) as channel:
            ask = partial(RaftAdminStub(channel).AppliedIndex, AppliedIndexRequest(), wait_for_ready=True)
            self.wait_for(lambda: ask(timeout=WAIT_TIMEOUT).index >= index, f"{name} has applied {index}")


class GrpcioCluster(BenchCluster):
    """Nodes of raft-example on grpcio's server."""

    title = "on grpcio"

    def command(self, node: LocalNode) -> list[str]:
        return [*super().command(node), "--grpc_engine=grpcio"]


class TlsCluster(BenchCluster):
    """Nodes of raft-example that require mutual TLS of their clients and of each other."""

    title = "with TLS"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, NODES, ["--tls_peer_names=node", "--tls_admin_names=node"])
        self._variables = Authority(directory).variables("node", "127.0.0.1")

    def environment(self) -> contextlib.AbstractContextManager[object]:
        return patch.dict(os.environ, self._variables)


class EchoServer(BenchCluster):
    """A single grpc.aio server without Raft, which bounds the rate of a node on grpcio."""

    title = "bare grpc.aio"

    def command(self, node: LocalNode) -> list[str]:
        return [sys.executable, "-m", "bench.programs.echo_server", node.address]

    def form(self) -> None:
        self.launch(NODES[0])
        self.wait_until_serving(NODES[0])

    def state(self, name: str) -> State | None:
        with contextlib.suppress(OSError), socket.create_connection(split_address(self.nodes[name].address)):
            return State.LEADER
        return None


class ForwardingCluster(BenchCluster):
    """Nodes of raft-example that forward writes, although the load generator calls their leader."""

    title = "to the leader"

    def command(self, node: LocalNode) -> list[str]:
        return [*super().command(node), "--forward_to_leader"]


class FollowerCluster(ForwardingCluster):
    """The same nodes, called through a follower."""

    title = "through a follower"

    def called_node(self, leader: LocalNode) -> LocalNode:
        return next(each for each in self.nodes.values() if each is not leader)


class GoCluster(BenchCluster):
    """Nodes on hashicorp/raft and raft-boltdb with the same services, built by ``tests/interop/go/build``."""

    title = "hashicorp/raft"
    program = (str(GO_PROGRAMS / "peer"),)
    linearizable_read = None

    @staticmethod
    def version() -> str:
        """Returns the version of hashicorp/raft that the nodes are built with."""
        (pinned,) = re.findall(r"github\.com/hashicorp/raft v(\S+)", GO_MODULE.read_text())
        return str(pinned)


class EtcdCluster(BenchCluster):
    """Members of etcd with default settings."""

    title = "etcd"
    program = ("etcd",)
    write = "etcd_put"
    read = "etcd_range_serial"
    linearizable_read = None

    def __init__(self, directory: Path, names: Sequence[str] = NODES) -> None:
        super().__init__(directory, names)
        self._peer_urls = {
            name: f"http://127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)
        }

    def command(self, node: LocalNode) -> list[str]:
        peer_url, client_url = self._peer_urls[node.name], f"http://{node.address}"
        return [
            *self.program,
            *("--name", node.name, "--data-dir", str(self.directory / node.name)),
            *("--logger", "zap", "--log-level", "warn"),
            *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
            *("--listen-client-urls", client_url, "--advertise-client-urls", client_url),
            *("--initial-cluster", ",".join(f"{name}={url}" for name, url in self._peer_urls.items())),
        ]

    def form(self) -> None:
        for name in self.nodes:
            self.launch(name)
        for name in self.nodes:
            self.wait_until_serving(name)

    def state(self, name: str) -> State | None:
        url = f"http://{self.nodes[name].address}/v3/maintenance/status"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError, ValueError, KeyError):
            status = json.load(opener.open(url, data=b"{}", timeout=HTTP_TIMEOUT))
            leads = status["leader"] == status["header"]["member_id"]
            return State.LEADER if leads else State.FOLLOWER
        return None
