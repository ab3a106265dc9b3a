"""The workers of all five languages share a backlog, and ride through every fault with exact accounting."""

import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count, pairwise, permutations

import pytest

from pyraft_lite.admin.secret import write_secret
from pyraft_lite.testing import LocalCluster
from tests.interop.proxy import Proxy
from tests.support.job_queue import SERVER, WORKERS, Worker, connect, counts, history, submit

JOB_MILLISECONDS = "100"

BACKLOG = 1500
"""Jobs before each fault. It lasts for longer than the fault, so a gap between two jobs is never idleness."""

FAULT_SECONDS = 8

OUTAGE_SECONDS = 35
"""Longer than a lease. By then, gRPC's default backoff would be about 25 s."""

THROUGH_PROXIES = """
import os, runpy, socket, sys

_, routes, *sys.argv = sys.argv
connect, ports = socket.socket.connect_ex, eval(routes)
socket.socket.connect_ex = lambda self, to: connect(self, (to[0], ports.get(to[1], to[1])))
sys.path.insert(0, os.path.dirname(sys.argv[0]))
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a node that reaches each peer through a proxy of its own. Clients still connect directly."""


def port_of(address):
    return int(address.partition(":")[2])


class Cluster(LocalCluster):
    """Its nodes use the proxies only after the rolling restart, since a proxy hides a crash, and slows the failover."""

    has_proxies = False

    def __init__(self, directory, stack):
        super().__init__(SERVER, directory)
        self.links = {pair: stack.enter_context(Proxy(self.nodes[pair[1]].address)) for pair in permutations("abc", 2)}

    def command(self, node):
        routes = {
            port_of(self.nodes[target].address): port_of(proxy.address)
            for (source, target), proxy in self.links.items()
            if source == node.name and self.has_proxies
        }
        return [sys.executable, "-c", THROUGH_PROXIES, repr(routes), *super().command(node)[1:]]

    def crash_leader(self):
        self.kill(leader := self.leader())
        time.sleep(FAULT_SECONDS / 2)
        return lambda: self.start(leader)

    def freeze_leader(self):
        return self._freeze(self.leader())

    def partition_leader(self):
        """Its clients can still reach it."""
        leader = self.leader()
        links = [proxy for pair, proxy in self.links.items() if leader in pair]
        for each in links:
            each.hold()
        time.sleep(FAULT_SECONDS)
        return lambda: [each.let_go() for each in links]

    def freeze_follower(self, name):
        if self.leader() == name:
            self.operate(name, "LeadershipTransfer")
            time.sleep(1)  # The workers of the former leader are now those of a follower.
        return self._freeze(name)

    def restart_in_turn(self):
        self.has_proxies = True
        for name in self.nodes:
            assert self.stop(name) == 0
            self.start(name)
            self.wait_until_caught_up()
        return lambda: None

    def take_down(self):
        for name in self.nodes:
            self.kill(name)
        time.sleep(OUTAGE_SECONDS)
        for name in self.nodes:
            self.launch(name)
        self.leader()

    def wait_until_caught_up(self):
        index = self.wait_for(lambda: self.applied_index(self.leader()), "the leader answers")
        self.wait_for(lambda: all((self.applied_index(x) or 0) >= index for x in self.nodes), "all have caught up")

    def _freeze(self, name):
        self.pause(name)
        time.sleep(FAULT_SECONDS)
        return lambda: self.resume(name)


def longest_gap(worker, since, until):
    moments = [since, *(each for each in worker.times if since < each < until), until]
    return max(later - earlier for earlier, later in pairwise(moments))


@pytest.mark.timeout(900)
def test_no_call_fails_and_each_job_is_completed_once(tmp_path, monkeypatch):
    write_secret(tmp_path / "secret")
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "secret"))
    numbers, gaps = count(), {}

    def fill_backlog():
        with connect(cluster) as queue, ThreadPoolExecutor(32) as pool:
            keys = [f"job {next(numbers)}" for _ in range(BACKLOG - counts(queue).get("ready", 0))]
            list(pool.map(lambda key: submit(queue, key, JOB_MILLISECONDS), keys))

    def wait_for_progress():
        began = time.monotonic()
        cluster.wait_for(lambda: all(each.keys("done") and each.times[-1] > began for each in workers), "all work")

    def measure(name, since):
        wait_for_progress()
        until = time.monotonic()
        gaps.setdefault(name, []).append([longest_gap(each, since, until) for each in workers])

    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, stack))
        fill_backlog()
        workers = [stack.enter_context(Worker(language, cluster.addresses)) for language in WORKERS]
        # Each worker is on one of the nodes, so one of the three frozen followers is its own.
        for name, fault, *arguments in (
            *[("the leader crashes", cluster.crash_leader)] * 3,
            *[("the leader freezes", cluster.freeze_leader)] * 2,
            *[("a follower freezes", cluster.freeze_follower, each) for each in cluster.nodes],
            ("the nodes restart in turn", cluster.restart_in_turn),
            *[("the leader is cut off from its peers", cluster.partition_leader)] * 2,
        ):
            fill_backlog()
            wait_for_progress()
            began = time.monotonic()
            repair = fault(*arguments)
            measure(name, began)  # They must not depend on the repair.
            repair()
            cluster.wait_until_caught_up()
        assert [each.keys("lost") for each in workers] == [[]] * len(workers)

        fill_backlog()
        cluster.take_down()
        measure("a leader is back after an outage", time.monotonic())

        with connect(cluster) as queue:
            while counts(queue).keys() != {"done"}:
                time.sleep(0.5)
            events = history(queue)
        cluster.wait_for(lambda: sum(len(each.keys("done")) for each in workers) >= len(events), "all have printed")

    print(f"{len(events)} jobs; longest gap between two jobs, in seconds:\n{'':40}", *(f"{x:>6}" for x in WORKERS))
    for name, rounds in gaps.items():
        print(f"{name:40}", *(f"{max(each):6.1f}" for each in zip(*rounds, strict=True)))
    assert {each.language: each.errors for each in workers} == {language: [] for language in WORKERS}
    submitted = Counter(f"job {number}" for number in range(next(numbers)))
    assert Counter(key for each in workers for key in each.keys("done")) == submitted == Counter(events.keys())
    expired = {key for key, kinds in events.items() if kinds != ["submitted", "claimed", "completed"]}
    assert all(events[key] == ["submitted", "claimed", "expired", "claimed", "completed"] for key in expired)
    assert {key for each in workers for key in each.keys("lost")} <= expired
    assert len(expired) <= len(workers)  # Each has held one job in the outage.
