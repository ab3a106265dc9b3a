"""A node of 0.15.0 takes no harm from the rounds in which newer nodes compare their replicas."""

import sys

from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import PATIENT, sources_of
from tests.support.programs import run_program

PROGRAM = [sys.executable, "-m", "raftexample"]


def test_a_node_of_0_15_is_not_compared(tmp_path):
    old = ["env", f"PYTHONPATH={sources_of('d908cee', tmp_path)}", *PROGRAM]
    with LocalCluster(PROGRAM, tmp_path / "nodes", flags=PATIENT) as cluster:
        name = min(cluster.nodes.keys() - {cluster.leader()})
        cluster.stop(name)
        cluster.kind = old
        cluster.start(name)
        found = run_program("raftadmin", cluster.addresses, "verify")
        assert found.stdout.splitlines()[0] == f"{name} was not compared: its version has no state checks"
        assert (found.returncode, found.stdout.count(" equal")) == (3, 2)
        assert run_program("raftadmin", cluster.nodes[name].address, "status").returncode == 0
