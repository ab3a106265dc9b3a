"""Nodes in processes of their own are controlled by name."""

import signal

import pytest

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
