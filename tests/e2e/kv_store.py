"""Runs and calls the service in examples/grpc_kv_store.py."""

import json
import sys
from pathlib import Path

from examples import grpc_kv_store
from pyraft_lite import grpcio_channel
from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalNode, ProcessCluster
from tests.support.example_cluster import ExampleCluster

SCRIPT = Path(grpc_kv_store.__file__)


class KeyValueCluster(ExampleCluster):
    """Nodes of the store. Unlike those of a ``LocalCluster``, they start only when the test starts them."""

    def command(self, node: LocalNode) -> list[str]:
        flags = ("--raft_id", node.name, "--address", node.address, "--raft_data_dir", str(self.directory))
        return [sys.executable, str(SCRIPT), *flags]


def write(cluster: ProcessCluster, command: list[str]) -> object:
    return _call_leader(cluster, "Write", command)


def read(cluster: ProcessCluster, key: str) -> object:
    return _call_leader(cluster, "Read", key)


def _call_leader(cluster: ProcessCluster, method: str, request: object) -> object:
    with grpcio_channel(cluster.addresses) as channel:
        call = channel.unary_unary(f"/KeyValue/{method}")
        return json.loads(call(json.dumps(request).encode(), timeout=WAIT_TIMEOUT, wait_for_ready=True))
