"""Nodes in processes of their own are controlled by name."""

import signal
from datetime import timedelta

import grpc
import pytest

from pyraft_lite.pb.private.raft_admin_pb2 import StateRequest, StateResponse
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import LocalClusterError
from tests.e2e.kv_store import SCRIPT


def test_a_node_that_is_ending_can_not_be_paused(tmp_path) -> None:
    with LocalCluster(SCRIPT, tmp_path, size=1) as cluster:
        ((name, node),) = cluster.nodes.items()
        node.process.kill()
        with pytest.raises(LocalClusterError, match=f"{name} is not running"):
            cluster.pause(name)
        assert node.process.returncode == -signal.SIGKILL


def test_the_timeout_of_a_call_may_be_a_timedelta(tmp_path) -> None:
    with LocalCluster(SCRIPT, tmp_path, size=1) as cluster:
        call = cluster.leader(), "/RaftAdmin/State", StateRequest(), StateResponse
        assert cluster.ask(*call, timeout=timedelta(minutes=1)).state == StateResponse.LEADER
        cluster.pause(call[0])
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            cluster.ask(*call, timeout=timedelta(milliseconds=100))
