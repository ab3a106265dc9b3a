"""An empty node that cannot ask the leader for its SQLite is not ready, and the status says why."""

import socket
from http.client import HTTPConnection

import pytest

from pyraft_lite.pb.raft_status_pb2 import ClusterRequest, ClusterResponse
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, LocalNode, free_ports
from tests.sqlite.other_sqlite import OWN, rows, write

MISDIRECTED = """
import os, runpy, socket, sys
from pyraft_lite.sqlite.cluster import leaders_sqlite

leaders_sqlite.REPORT_DELAY = 1
_, link, leader, instead, *sys.argv = sys.argv
connect = socket.socket.connect_ex

def misdirect(self, address):
    is_cut = address[1] == int(leader) and not os.path.exists(link)
    return connect(self, (address[0], int(instead)) if is_cut else address)

socket.socket.connect_ex = misdirect
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a node whose connections to the leader's port go to a different port, until a file exists."""


def port_of(node):
    return node.address.partition(":")[2]


def readiness(port):
    connection = HTTPConnection("127.0.0.1", port, timeout=WAIT_TIMEOUT)
    try:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def verdict(cluster, name):
    return cluster.ask(name, "/RaftStatus/Cluster", ClusterRequest(), ClusterResponse, WAIT_TIMEOUT).verdict


@pytest.mark.parametrize("obstacle", ["refusal", "different node"])
def test_a_replica_that_cannot_ask_the_leader_is_reported_until_it_can(tmp_path, obstacle):
    with LocalCluster(OWN, tmp_path, size=1) as cluster, socket.socket() as refusing:
        write(cluster, "1")
        refusing.bind(("127.0.0.1", 0))
        leader, (port, http) = cluster.nodes["a"], free_ports(2)
        replica = cluster.nodes["b"] = LocalNode("b", f"127.0.0.1:{port}", tmp_path / "b.log")
        instead = refusing.getsockname()[1] if obstacle == "refusal" else port
        cluster.kind = [OWN[0], "-c", MISDIRECTED, tmp_path / "link", port_of(leader), instead, OWN[1]]
        cluster.start("b", f"--http_address=127.0.0.1:{http}")
        cluster.operate("a", "AddNonvoter", id="b", address=replica.address)

        reason = "applies no entries until it has compared its version of SQLite with the leader"
        cluster.wait_for(lambda: f"b {reason} at {leader.address}" in verdict(cluster, "a"), "the verdict names b")
        assert verdict(cluster, "a").startswith("degraded, tolerates no failures: b cannot connect to the leader (")
        assert (readiness(http), rows(cluster, "b")) == ((503, reason), [])
        if obstacle == "different node":
            assert "(b answers at that address)" in verdict(cluster, "a")
            return
        assert f"b {reason}" in verdict(cluster, "b")

        (tmp_path / "link").touch()
        cluster.wait_for(lambda: readiness(http)[0] == 200, "b is ready")
        assert verdict(cluster, "a").startswith("healthy")
        assert "SQLite" not in verdict(cluster, "a")
        cluster.wait_for(lambda: rows(cluster, "b") == ["1"], "b has all rows")
