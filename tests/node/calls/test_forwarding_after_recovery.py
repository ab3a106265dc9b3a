"""Forwarded calls name their cluster. They still pass after that id has changed."""

import json
import shutil
import sys

import grpc

from pyraft_lite.clients.targets import FORWARD_TO
from pyraft_lite.pb.private.raft_status_pb2 import NodeRequest
from pyraft_lite.pb.private.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.testing import LocalCluster
from raftexample.pb.example_pb2 import AddWordRequest, AddWordResponse

PROGRAM = [sys.executable, "-m", "raftexample"]


def write_through_each(cluster):
    def write(name):
        try:
            return cluster.ask(name, "/Example/AddWord", AddWordRequest(word=name), AddWordResponse)
        except grpc.RpcError as error:  # It may not know the leader yet.
            assert "different cluster" not in error.details()  # noqa: PT017

    for name in cluster.nodes:
        cluster.wait_for(lambda name=name: write(name), f"{name} forwards")


def test_calls_are_forwarded_after_a_recovery_and_reach_an_empty_member(tmp_path):
    with LocalCluster(PROGRAM, tmp_path, 2, flags=["--forward_to_leader"]) as cluster:
        first, second = cluster.nodes
        peers = [{"id": name, "address": node.address} for name, node in cluster.nodes.items()]
        for name in cluster.nodes:
            cluster.stop(name)
            (tmp_path / name / "peers.json").write_text(json.dumps(peers))
        for name in cluster.nodes:
            cluster.start(name)
        write_through_each(cluster)

        cluster.kill(second)
        shutil.rmtree(tmp_path / second)
        cluster.start(second)
        with cluster.channel(first) as channel:
            assert RaftStatusStub(channel).Node(NodeRequest(), metadata=[(FORWARD_TO, second.encode())]).id == second
