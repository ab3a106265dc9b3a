"""Clients behind nginx and HAProxy."""

import asyncio
import socket
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest

from grpc_lite.addresses import split_address
from pyraft_lite import CallError, LeaderChannel, LeaderStream
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from raftexample.pb.example_pb2 import AddWordsRequest
from raftexample.pb.example_pb2_grpc import ExampleStub
from tests.e2e.harness import STEADY, Cluster
from tests.e2e.proxies import Nginx, haproxy, hide_nodes


class ProbedCluster(Cluster):
    def __init__(self, directory):
        super().__init__(directory, flags=STEADY)
        self.http_ports = dict(zip(self.nodes, free_ports(3), strict=True))

    def command(self, node):
        return [*super().command(node), "--http_address", f"127.0.0.1:{self.http_ports[node.name]}"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProbedCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.form()
        yield cluster


@pytest.fixture
def nginx(cluster, tmp_path, monkeypatch):
    hide_nodes(cluster, monkeypatch)
    with Nginx(cluster, tmp_path).run() as nginx:
        yield nginx


async def test_idle_channel_keeps_its_leader(nginx):
    leaders = []
    async with LeaderChannel(nginx.addresses, leader_changed=leaders.append) as channel:
        await channel.wait_ready(WAIT_TIMEOUT)
        await asyncio.to_thread(nginx.wait_for, "timed out.*Health/Watch", 4)
        assert len(leaders) == 1


async def test_leader_stream_outlives_the_limits_on_time_and_size(cluster, tmp_path, monkeypatch):
    hide_nodes(cluster, monkeypatch)
    request = AddWordsRequest(words=["x" * 700_000])
    with Nginx(cluster, tmp_path).run() as nginx:
        async with (
            LeaderChannel(nginx.addresses) as channel,
            LeaderStream(channel, ExampleStub(channel).AddWords) as stream,
        ):
            await asyncio.gather(*(stream.send(request) for _ in range(4)))
            await stream.send(AddWordsRequest())  # The stream of resent requests does not stay open.
            await asyncio.to_thread(nginx.wait_for, "timed out.*AddWords")
            await stream.send(request)
            with pytest.raises(CallError, match=r"HTTP status 413|reset"):
                await stream.send(AddWordsRequest(words=[*request.words] * 2))
            await stream.send(request)


def test_only_the_leader_passes_the_probe(cluster):
    leader = cluster.leader()
    for name, port in cluster.http_ports.items():
        with closing(HTTPConnection("127.0.0.1", port, WAIT_TIMEOUT)) as connection:
            connection.request("GET", "/leaderz")
            assert connection.getresponse().status == (200 if name == leader else 503)


def test_haproxy_waits_for_a_stalled_leader_but_not_forever(cluster, tmp_path):
    leader = cluster.leader()

    def has_probed_all_nodes():
        log = (tmp_path / "haproxy.log").read_text()
        return "succeeded" in log and log.count("is DOWN") >= 2

    with haproxy(cluster, tmp_path, {"mode tcp": "mode tcp\noption log-health-checks"}) as address:
        cluster.wait_for(has_probed_all_nodes, "HAProxy uses only the leader")
        with socket.create_connection(split_address(address), WAIT_TIMEOUT) as connection:
            started = time.monotonic()
            cluster.pause(leader)
            try:
                with suppress(ConnectionResetError):
                    while connection.recv(1024):
                        pass
                closed_after = time.monotonic() - started
            finally:
                cluster.resume(leader)
    assert closed_after > 3.5  # A busy machine only makes it longer.


def stand_in(cluster, endpoint):
    """Returns a cluster that has the probes of ``cluster``, but whose calls all go to the given socket."""
    address = f"127.0.0.1:{endpoint.getsockname()[1]}"
    members = {name: SimpleNamespace(name=name, address=address) for name in cluster.nodes}
    return SimpleNamespace(nodes=members, http_ports=cluster.http_ports, wait_for=cluster.wait_for)


def test_haproxy_does_not_retry_a_crashed_leader(cluster, tmp_path):
    cluster.leader()
    log = tmp_path / "haproxy.log"
    changes = {"mode tcp": "mode tcp\nlog stderr format raw daemon\nlog-format 'port %cp: %rc retries'"}
    with socket.socket() as crashed:
        crashed.bind(("127.0.0.1", 0))
        with haproxy(stand_in(cluster, crashed), tmp_path, changes) as address:
            cluster.wait_for(lambda: log.read_text().count("is DOWN") >= 4, "HAProxy logs both followers twice")
            with socket.create_connection(split_address(address), WAIT_TIMEOUT) as connection:
                client = f"port {connection.getsockname()[1]}:"
                cluster.wait_for(lambda: client in log.read_text(), "HAProxy closes the connection")
    assert f"{client} 0 retries" in log.read_text()


def test_nginx_gives_up_on_a_machine_that_is_down(cluster, tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as silent,
        socket.create_connection(silent.getsockname()),  # Fills the backlog, so that further attempts get no answer.
        Nginx(stand_in(cluster, silent), tmp_path).run() as nginx,
        grpc.insecure_channel(nginx.addresses.split(",")[0], [("grpc.enable_http_proxy", 0)]) as channel,
        pytest.raises(grpc.RpcError, match="UNAVAILABLE"),
    ):
        channel.unary_unary("/Example/AddWord")(b"", timeout=20)
    assert nginx.count("timed out.*while connecting")
