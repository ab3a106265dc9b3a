"""Stock grpcio clients without a retry policy survive transfers and rolling restarts (G28).

The nodes always run the default engine, since grpcio's cancels the calls that arrive as it stops.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import grpc
import pytest

from pyraft_lite import LeaderChannel, grpcio_channel
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.e2e import forwarding_node
from tests.e2e.forwarding_node import stub
from tests.e2e.proxies import from_manual, haproxy, hide_nodes
from tests.support.certificates import Authority
from tests.support.sizes import size

FLAGS = ("--heartbeat_timeout", "3s", "--election_timeout", "3s", "--leader_lease_timeout", "3s")
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1), ("grpc.default_authority", "node")]


class JournalCluster(LocalCluster):
    def __init__(self, directory, nodes, *flags):
        super().__init__(forwarding_node.__file__, directory, nodes, flags=FLAGS)
        self.flags += flags  # The constructor rejects TLS flags.
        self.http_ports = dict(zip(self.nodes, free_ports(nodes), strict=True))

    def command(self, node):
        return [*super().command(node), "--http_address", f"127.0.0.1:{self.http_ports[node.name]}"]

    def wait_until_caught_up(self):
        index = self.wait_for(lambda: self.applied_index(self.leader()), "the leader answers")
        self.wait_for(lambda: all((self.applied_index(x) or 0) >= index for x in self.nodes), "all nodes catch up")


def transfer_and_restart(cluster):
    for _ in range(size(4, 20)):
        cluster.operate(cluster.leader(), "LeadershipTransfer")
        yield
    for name in [*cluster.nodes] * size(1, 3):
        assert cluster.stop(name) == 0
        cluster.start(name)
        yield


def demote_stop_and_remove(cluster):
    """Removes the leader and then a follower, as docs/operations/membership.md describes."""
    for is_leader in (True, False):
        leader = cluster.leader()
        name = leader if is_leader else min(cluster.nodes.keys() - {leader})
        cluster.operate(leader, "DemoteVoter", id=name)
        yield
        assert cluster.stop(name) == 0
        del cluster.nodes[name]
        yield
        cluster.operate(cluster.leader(), "RemoveServer", id=name)
        yield


def check_planned_changes(cluster, connect, changes=transfer_and_restart):
    """Makes changes, which yield after each step, while clients write. Each call must succeed, and take effect once."""
    done = threading.Event()
    acknowledged = [[] for _ in range(4)]

    def write(number, journal):
        while not done.wait(0.002):
            word = b"%d.%d" % (number, len(acknowledged[number]))
            acknowledged[number].append(journal.Append(word, timeout=WAIT_TIMEOUT))

    def wait_for_progress():
        for writer, words in zip(writers, acknowledged, strict=True):
            cluster.wait_for(partial(has_written, writer, words, len(words) + 3), "each client writes")
        cluster.wait_until_caught_up()

    def has_written(writer, words, count):
        return writer.result() if writer.done() else len(words) >= count

    with ExitStack() as stack:
        channels = [connect(options=[*OPTIONS, ("grpc.lb_policy_name", x)]) for x in ("pick_first", "round_robin")]
        journals = [stub(stack.enter_context(each)) for each in channels]
        pool = stack.enter_context(ThreadPoolExecutor(len(acknowledged)))
        stack.callback(done.set)
        writers = [pool.submit(write, *each) for each in enumerate(journals * 2)]
        wait_for_progress()
        for _ in changes(cluster):
            wait_for_progress()
        done.set()
        for writer in writers:
            writer.result()
        stored = journals[0].Read(b"", timeout=WAIT_TIMEOUT).split()
    assert sorted(stored) == sorted(word + half for words in acknowledged for word in words for half in (b"+", b"-"))
    print(f"{len(stored) // 2} calls")


@pytest.mark.parametrize(("nodes", "has_tls"), [(3, True), (5, False)])
def test_no_call_fails_or_is_lost_or_doubled(tmp_path, monkeypatch, nodes, has_tls):
    connect, flags = grpc.insecure_channel, ()
    if has_tls:
        flags = ("--tls_peer_names", "node")
        variables = Authority(tmp_path).variables("node", "127.0.0.1")
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        files = (Path(variables[f"RAFT_TLS_{each}"]).read_bytes() for each in ("CA", "KEY", "CERT"))
        connect = partial(grpc.secure_channel, credentials=grpc.ssl_channel_credentials(*files))
    with JournalCluster(tmp_path, nodes, *flags) as cluster:
        check_planned_changes(cluster, partial(connect, f"ipv4:{cluster.addresses}"))


def test_no_call_fails_if_a_node_is_stopped_before_its_removal(tmp_path):
    with JournalCluster(tmp_path, 4) as cluster:
        connect = partial(grpc.insecure_channel, f"ipv4:{cluster.addresses}")
        check_planned_changes(cluster, connect, demote_stop_and_remove)


async def test_both_channels_work_behind_all_nodes(tmp_path, monkeypatch):
    async with JournalCluster(tmp_path, 3) as cluster:
        hide_nodes(cluster, monkeypatch)
        with haproxy(cluster, tmp_path, {}, "nodes") as address:
            for _ in cluster.nodes:  # HAProxy gives each connection to the next node.
                names = {"grpcio_channel": grpcio_channel}
                exec(from_manual("python", {"proxy:6000": address}), names)
                with names["channel"] as channel:
                    stub(channel).Append(b"word", timeout=WAIT_TIMEOUT)
            for _ in cluster.nodes:
                async with LeaderChannel(address) as channel:
                    await stub(channel).Append(b"word", timeout=WAIT_TIMEOUT)


def test_haproxy_hides_planned_changes_and_skips_a_crashed_node(tmp_path):
    with JournalCluster(tmp_path, 3) as cluster:
        with haproxy(cluster, tmp_path, {}, "nodes") as address:
            check_planned_changes(cluster, partial(grpc.insecure_channel, address))

        # Without probes, HAProxy stays in the moment before it notices the crash.
        logging = "mode tcp\nlog stderr format raw daemon\nlog-format 'retries=%rc'"
        cluster.kill(min(cluster.nodes.keys() - {cluster.leader()}))
        with haproxy(cluster, tmp_path, {"mode tcp": logging, "server check": "server"}, "nodes") as address:
            for _ in range(6):
                with grpc.insecure_channel(address, OPTIONS) as channel:
                    stub(channel).Append(b"word", timeout=WAIT_TIMEOUT)
            log = tmp_path / "haproxy.log"
            cluster.wait_for(lambda: "retries=+1" in log.read_text(), "the first retry goes to a different node")
