"""A leader whose event loop stalls keeps its term and its clients, unless it hangs or has no quorum (R31)."""

import asyncio
import shutil
import sys
import time
from collections import Counter
from contextlib import suppress

import grpc
import pytest

from pyraft_lite import LeaderChannel, grpcio_channel
from pyraft_lite.core.advice import CHECK_STALLS
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.docs.walk_through import blocks
from tests.e2e import busy_node
from tests.e2e.busy_node import Stub
from tests.support.certificates import Authority
from tests.support.programs import run_program

FLAGS = "--heartbeat_timeout=1.5s", "--election_timeout=1.5s"
STALL = 2.5
"""Exceeds those timeouts, and the time after which a client gives up without a witness. A slow machine may add 1 s."""


class Cluster(LocalCluster):
    def __init__(self, directory, flags=FLAGS):
        super().__init__([sys.executable, "-m", busy_node.__name__], directory, flags=flags)

    def call(self, name, method, **request):
        return getattr(Stub(self.channel(name)), method)(request, timeout=WAIT_TIMEOUT)

    def begin_stall(self, name, **request):
        return Stub(self.channel(name)).stall.future(request)

    def roles(self):
        """Returns the leader and the followers, once all have applied a write."""
        leader = self.leader()
        self.call(leader, "put", key="first")
        self.wait_until_equal()
        return leader, *(name for name in self.nodes if name != leader)

    def keeps_term(self, leader, **request):
        term = self.call(leader, "report")["term"]
        self.call(leader, "stall", seconds=STALL, **request)
        self.wait_for(lambda: self.writes(leader), "a write succeeds")
        return self.call(leader, "report")["term"] == term

    def writes(self, name):
        with suppress(grpc.RpcError):
            return self.call(name, "put", key="later")

    def wait_for_successor(self, *names):
        return self.wait_for(
            lambda: next((name for name in names if self.call(name, "report")["state"] == "LEADER"), None),
            "a different node leads",
        )


def documented_options():
    names = {}
    (code,) = [block for block in blocks("docs/services/clients.md", "python") if "OPTIONS" in block]
    exec(code, names)
    return names["OPTIONS"]


async def test_every_client_waits_for_a_stalled_leader(tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, follower, _ = cluster.roles()
        term = cluster.call(leader, "report")["term"]
        async with (
            LeaderChannel(cluster.addresses) as own,
            grpc.aio.insecure_channel(cluster.nodes[follower].address) as forwarded,
            grpcio_channel(cluster.addresses, aio=True) as grpcio,
            grpc.aio.insecure_channel(f"ipv4:{cluster.addresses}", documented_options()) as documented,
        ):
            channels = {"own": own, "forwarded": forwarded, "grpcio": grpcio, "documented": documented}
            calls = asyncio.gather(
                *(
                    Stub(channel).put({"key": name, "after_stall": True}, timeout=WAIT_TIMEOUT, wait_for_ready=True)
                    for name, channel in channels.items()
                )
            )

            def have_started():
                return channels.keys() <= cluster.call(leader, "report")["starts"].keys()

            await asyncio.to_thread(cluster.wait_for, have_started, "the calls have started")
            await asyncio.to_thread(cluster.call, leader, "stall", seconds=STALL, computes=True)
            await calls
        report = cluster.call(leader, "report")
    assert report["term"] == term
    assert report["starts"] == Counter(report["keys"]) == dict.fromkeys(["first", *channels], 1)


async def test_a_large_request_during_a_stall_does_not_end_the_calls_of_grpcio(tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, *_ = cluster.roles()
        async with grpcio_channel(cluster.addresses, aio=True, attempts=1) as channel:
            stub = Stub(channel)
            await stub.put({"key": "connected"}, timeout=WAIT_TIMEOUT)
            stall = stub.stall({"seconds": STALL}, timeout=WAIT_TIMEOUT)
            await asyncio.sleep(0.3)  # If the stall starts later, this test only proves less.
            await asyncio.gather(stall, stub.put({"key": "large", "padding": " " * 900_000}, timeout=WAIT_TIMEOUT))
        assert cluster.call(leader, "report")["keys"] == ["first", "connected", "large"]


def test_a_hung_event_loop_is_replaced(tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, *followers = cluster.roles()
        hanging = cluster.begin_stall(leader, seconds=3600)
        assert cluster.writes(cluster.wait_for_successor(*followers))
        assert not hanging.done()


def test_a_stranger_at_a_followers_address_keeps_no_stalled_leader(tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, replaced, follower = cluster.roles()
        cluster.kill(replaced)
        cluster.start(replaced, "--raft_id", "stranger", "--raft_data_dir", str(tmp_path / "elsewhere"))
        assert cluster.keeps_term(leader)
        cluster.pause(follower)
        cluster.call(leader, "stall", seconds=STALL)
        cluster.wait_for(lambda: cluster.call(leader, "report")["state"] != "LEADER", "the leader steps down")
        assert cluster.call(replaced, "report")["keys"] == []


def test_a_disk_that_fills_during_a_stall_loses_no_write(tmp_path, mount_tmpfs):
    for name in "abc":
        mount_tmpfs(tmp_path / name, 128)
    with Cluster(tmp_path) as cluster:
        leader, *followers = cluster.roles()
        with pytest.raises(OSError, match="No space"):
            (tmp_path / leader / "fill").write_bytes(bytes(128 * 2**20))
        cluster.call(leader, "stall", seconds=STALL, proposes_mib=24)  # More than the log's reserve.
        successor = cluster.wait_for_successor(*followers)
        cluster.kill(leader)  # It truncates its log now, and would take a short write for a fault once there is room.
        (tmp_path / leader / "fill").unlink()
        cluster.start(leader)
        cluster.wait_for(lambda: cluster.writes(successor), "a write succeeds")
        cluster.wait_until_equal()
        assert cluster.call(leader, "report")["keys"][:2] == ["first", "later"]
    assert "disk is full" in cluster.nodes[leader].log.read_text()


def test_the_repeats_use_the_certificates_of_a_new_ca(tmp_path, monkeypatch):
    old, new = Authority(tmp_path), Authority(tmp_path)
    for name, value in old.variables("127.0.0.1", "node").items():
        monkeypatch.setenv(name, value)
    cluster = Cluster(tmp_path / "data")
    cluster.flags += ("--tls_peer_names", "node")
    with cluster:
        leader, *followers = cluster.roles()
        assert cluster.keeps_term(leader)
        shutil.copy(new.file, old.file)
        new.issue("127.0.0.1", "node")  # Overwrites the certificate and its key.
        for name in followers:  # Ends the old connections, which all have the old certificates.
            cluster.stop(name)
            cluster.start(name)
            cluster.wait_until_equal()
        assert cluster.keeps_term(leader)


def test_the_status_names_a_leader_that_answers_only_between_its_stalls(tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, *_ = cluster.roles()
        for _ in range(16):
            cluster.call(leader, "stall", seconds=1.3)
            time.sleep(0.15)
        status = run_program("raftadmin", cluster.addresses, "status").stdout
    assert f"the event loop of {leader} stalls most of the time" in status


def test_a_leader_that_mostly_stalls_is_named_as_that_and_gives_way(tmp_path):
    with Cluster(tmp_path, flags=()) as cluster:
        leader, *followers = cluster.roles()
        stalling = cluster.begin_stall(leader, seconds=0.9, times=1000)

        def names_stalls():
            return CHECK_STALLS in cluster.nodes[followers[0]].log.read_text()

        cluster.wait_for(names_stalls, "a follower notices the stalls")
        status = run_program("raftadmin", cluster.nodes[followers[0]].address, "status").stdout
        assert CHECK_STALLS in status
        assert "firewall" not in status
        cluster.wait_for_successor(*followers)
        assert not stalling.done()
