"""Clients without request ids survive transfers and rolling restarts, whether they retry or not (G28).

The nodes always run the default engine, since grpcio's cancels the calls that arrive as it stops.
"""

import asyncio
import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path

import grpc
import pytest

from pyraft_lite import LeaderChannel, grpcio_channel, tls_from_environment
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.e2e import forwarding_node
from tests.e2e.forwarding_node import stub
from tests.e2e.proxies import from_manual, haproxy, hide_nodes
from tests.support.certificates import Authority
from tests.support.sizes import size

FLAGS = ("--heartbeat_timeout", "3s", "--election_timeout", "3s", "--leader_lease_timeout", "3s")
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1), ("grpc.default_authority", "node")]
RETRY_POLICY = {
    "maxAttempts": 5,
    "initialBackoff": "0.05s",
    "maxBackoff": "1s",
    "backoffMultiplier": 2,
    "retryableStatusCodes": ["UNAVAILABLE", "RESOURCE_EXHAUSTED", "CANCELLED"],
}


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


@contextmanager
def retrying_clients(cluster, connect):
    """Yields the blocking ``Append`` of a LeaderChannel, a grpcio_channel, and stock channels with a retry policy."""

    async def open_channel():
        return LeaderChannel(cluster.addresses, tls=tls_from_environment())

    async def append(word, timeout):
        return await stub(leader_channel).Append(word, timeout=timeout)

    any_node = {
        "loadBalancingConfig": [{"round_robin": {}}],
        "methodConfig": [{"name": [{}], "waitForReady": True, "retryPolicy": RETRY_POLICY}],
    }
    only_leader = any_node | {"healthCheckConfig": {"serviceName": "quis.RaftLeader"}}
    options = [*OPTIONS, ("grpc.max_reconnect_backoff_ms", 1000)]
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner, ExitStack() as stack:
        leader_channel = runner.run(open_channel())
        stack.callback(lambda: runner.run(leader_channel.close()))
        channels = [
            connect(options=[*options, ("grpc.service_config", json.dumps(x))]) for x in (any_node, only_leader)
        ]
        channels.append(grpcio_channel(cluster.addresses))
        appends = [stub(stack.enter_context(each)).Append for each in channels]
        yield [*appends, lambda word, timeout: runner.run(append(word, timeout))]


def write_during(cluster, changes, appends):
    """Makes changes, which yield after each step, while each client writes. Returns the acknowledged words."""
    done = threading.Event()
    acknowledged = [[] for _ in appends]

    def write(number, append):
        calls = count()
        while not done.wait(0.002):
            if word := append(b"%d.%d" % (number, next(calls)), timeout=WAIT_TIMEOUT):
                acknowledged[number].append(word)

    def wait_for_progress():
        for writer, words in zip(writers, acknowledged, strict=True):
            cluster.wait_for(partial(has_written, writer, words, len(words) + 3), "each client writes")
        cluster.wait_until_caught_up()

    def has_written(writer, words, wanted):
        return writer.result() if writer.done() else len(words) >= wanted

    with ThreadPoolExecutor(len(appends)) as pool:
        try:
            writers = [pool.submit(write, *each) for each in enumerate(appends)]
            wait_for_progress()
            for _ in changes(cluster):
                wait_for_progress()
        finally:
            done.set()
        for writer in writers:
            writer.result()
    return [word for words in acknowledged for word in words]


def entries_of(words):
    return [word + half for word in words for half in (b"+", b"-")]


def check_planned_changes(cluster, connect, changes=transfer_and_restart, other_clients=()):
    """Checks that each call succeeds, and takes effect once. The clients of ``connect`` have no retry policy."""
    with ExitStack() as stack:
        channels = [connect(options=[*OPTIONS, ("grpc.lb_policy_name", x)]) for x in ("pick_first", "round_robin")]
        journals = [stub(stack.enter_context(each)) for each in channels]
        acknowledged = write_during(cluster, changes, [*(each.Append for each in journals * 2), *other_clients])
        stored = journals[0].Read(b"", timeout=WAIT_TIMEOUT).split()
    assert sorted(stored) == sorted(entries_of(acknowledged))
    print(f"{len(acknowledged)} calls")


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
        connect = partial(connect, f"ipv4:{cluster.addresses}")
        with retrying_clients(cluster, connect) as retrying:
            check_planned_changes(cluster, connect, other_clients=retrying)


def test_no_retry_writes_twice_without_forwarding(tmp_path):
    def tolerating_unknown_outcomes(append):
        def call(word, timeout):
            try:
                return append(word, timeout=timeout)
            except grpc.RpcError as error:
                if error.code() not in (grpc.StatusCode.UNKNOWN, grpc.StatusCode.UNAVAILABLE):
                    raise
                failed.append(word)
                return None

        return call

    failed = []
    with JournalCluster(tmp_path, 3, "--no_forward") as cluster:
        connect = partial(grpc.insecure_channel, f"ipv4:{cluster.addresses}")
        with retrying_clients(cluster, connect) as retrying:
            acknowledged = write_during(cluster, transfer_and_restart, [*map(tolerating_unknown_outcomes, retrying)])
        with grpcio_channel(cluster.addresses) as channel:
            stored = Counter(stub(channel).Read(b"", timeout=WAIT_TIMEOUT).split())
    assert not Counter(entries_of(acknowledged)) - stored, "acknowledged writes are lost"
    assert not stored - Counter(entries_of(acknowledged + failed)), "writes are doubled"
    print(f"{len(acknowledged)} calls succeeded, and {len(failed)} failed")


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
