"""Several connections share one embedded node. Their locks work as between processes: see e2e/test_web_servers.py."""

import asyncio
import logging
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from math import inf
from queue import SimpleQueue

import pytest

from pyraft_lite import OutcomeUnknownError, Replicated, call_timeout, command, query
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.follower import Follower
from pyraft_lite.core.leader import Leader
from pyraft_lite.objects.hosting import serving
from pyraft_lite.objects.hosting.workers import standby
from pyraft_lite.objects.replica import freshness
from pyraft_lite.runtime import State
from pyraft_lite.testing import check_linearizability
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.client.test_direct import is_direct
from tests.objects.replica.test_busy import wait_for

BLOCKED = {}
"""By the id of a state: an event for which its commands wait."""


@dataclass
class Tally(Replicated):
    total: int = 0

    @command
    def add(self) -> int:
        if event := BLOCKED.get(id(self)):
            assert event.wait(2 * WAIT_TIMEOUT)
        self.total += 1
        return self.total

    @query(local=True, cache=True)
    def peek(self) -> int:
        return self.total

    @query(local=True)
    def replica(self) -> int:
        return id(self)

    @query(local=True)
    def index(self) -> int:
        return self.log.index


class Newer:
    @dataclass
    class Tally(Tally):
        bonus: int = 0

        @command
        def reward(self) -> None:
            self.bonus += 1


class Worker(ExitStack):
    def __init__(self, connection):
        super().__init__()
        self.tally = self.enter_context(connection)
        self.client = connection._client

    @property
    def leads(self):
        return self.client.node.hosted.raft.state is State.LEADER


@pytest.fixture
def start(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]

    def start(machine=0, size=1, kind=Tally, **options):
        data, peers = tmp_path / str(machine), addresses[:size]
        node = kind.node(addresses[machine], data=data, peers=peers, timeout=WAIT_TIMEOUT, **options)
        return stack.enter_context(Worker(node))

    with ExitStack() as stack:
        yield start


def error_of(call):
    with call_timeout(0.3), pytest.raises((TimeoutError, OutcomeUnknownError, RuntimeError)) as raised:
        call()
    return str(raised.value)


def test_each_worker_in_turn_hosts_the_node_and_its_work(start):
    hosts = SimpleQueue()

    def work_of(name):
        async def work(tally, token):
            hosts.put(name)
            await asyncio.Event().wait()

        return work

    workers = {name: start(on_leader=work_of(name)) for name in "abc"}
    for total in (1, 2, 3):
        host = hosts.get(timeout=WAIT_TIMEOUT)
        assert workers[host].tally.add() == total
        assert {each.tally.peek() for each in workers.values()} == {total}
        assert hosts.empty()
        workers.pop(host).close()


def test_only_a_waiting_call_hastens_the_takeover_and_the_newest_worker_goes_first(start, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    for name in ("TAKEOVER_DELAY", "HEAD_START", "MAX_HEAD_START"):
        monkeypatch.setattr(standby, name, 1000)
    first, older, newest = start(), start(), start()
    assert [each.tally.add() for each in (first, older, newest)] == [1, 2, 3]
    first.close()
    assert older.tally.add() == 4
    assert newest.client.node._running_here()
    idle = [start(), start()]
    assert [each.tally.add() for each in idle] == [5, 6]
    for each in (newest, *idle, older):
        each.close()
    assert caplog.text.count("entering leader state") == 2


@pytest.mark.parametrize("variable", ["WERKZEUG_RUN_MAIN", "RUN_MAIN"])
def test_the_parent_of_a_reloader_leaves_the_node_to_its_children(start, monkeypatch, variable):
    parent = start()
    assert parent.tally.add() == 1
    monkeypatch.setenv(variable, "true")
    with start() as child:
        assert child.client.node._running_here()
    start(kind=Newer.Tally).tally.reward()
    assert parent.tally.add() == 2


def test_an_upgraded_node_accepts_its_new_command_before_it_has_announced_it(start, monkeypatch):
    with start() as older:
        wait_for(lambda: older.client.node.hosted.replica.versions.announced)
    monkeypatch.setattr(serving, "_announce", lambda *_: asyncio.Event().wait())
    newer = start(kind=Newer.Tally)
    newer.tally.reward()
    assert newer.client.node.hosted.replica.machine.state.bonus == 1


def test_a_different_class_is_rejected_even_while_no_worker_hosts(start, monkeypatch):
    class Other(Replicated):
        pass

    monkeypatch.setattr(standby, "TAKEOVER_DELAY", 1000)
    host, other = start(), start()
    other.tally.add()
    host.close()
    with pytest.raises(StorageError, match=r"in use by a node of Tally at .*, not of Other at"):
        start(kind=Other)


def test_a_subclass_joins_the_workers_of_its_base_and_takes_over(start):
    class App(Tally):
        @command
        def double(self) -> int:
            self.total *= 2
            return self.total

    class Sibling(Tally):
        pass

    old, new = start(), start(kind=App)
    assert new.tally.add() == new.tally.peek() == 1
    start().close()  # The reload can be rolled back.
    with pytest.raises(StorageError, match=r"in use by a node of App at .*, not of Sibling at"):
        start(kind=Sibling)
    old.close()
    assert start(kind=App).tally.double() == 2


def test_a_redefined_class_gets_a_warning_while_the_previous_one_is_open(start, caplog):
    start(kind=Newer.Tally).close()
    start()
    start()
    assert "new definition" not in caplog.text
    start(kind=Newer.Tally)
    assert "the new definition of Tally is not in effect" in caplog.text


def test_a_worker_that_cannot_read_the_snapshot_names_the_cause_until_a_newer_one_arrives(start):
    host, older = start(kind=Newer.Tally), start()
    host.tally.reward()
    wait_for(lambda: host.client.node.hosted.raft.guard.snapshots_at_stop)  # It needs the newest cluster version.
    host.close()
    wait_for(lambda: "bonus" in error_of(older.tally.peek).partition("no worker can run the node: ")[2])
    start(kind=Newer.Tally)
    assert older.tally.add() == 1


def test_a_host_that_cannot_replay_the_log_leaves_the_node_to_a_newer_worker(start, monkeypatch):
    monkeypatch.setattr("pyraft_lite.objects.replica.checks.guard.StateGuard.snapshots_at_stop", False)
    host, older = start(kind=Newer.Tally), start()
    host.tally.reward()
    host.close()
    wait_for(lambda: "lacks: 'reward'" in error_of(older.tally.peek))
    start(kind=Newer.Tally)
    assert older.tally.add() == 1
    with suppress(StorageError):  # Unless the node had failed before it served.
        older.close()


def test_no_worker_forms_a_new_cluster_after_the_data_was_deleted(start, tmp_path):
    host, other = start(), start()
    other.tally.add()
    shutil.rmtree(tmp_path / "0")
    with suppress(StorageError):
        host.close()
    wait_for(lambda: "was deleted: restart all workers" in error_of(other.tally.add))


@pytest.fixture
def follower(start):
    """The host of a follower, two more workers of that machine, and the other nodes."""
    hosts = [start(machine, 3) for machine in range(3)]
    assert [each.tally.add() for each in hosts] == [1, 2, 3]
    machine = next(number for number, each in enumerate(hosts) if not each.leads)
    return hosts.pop(machine), start(machine, 3), start(machine, 3), hosts


@pytest.fixture
def lasting_leader(start):
    """Keeps a stall from causing an election. Long timeouts would also delay the start and the shutdown."""
    deadline = Follower.deadline
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Follower, "deadline", lambda role: inf if role.node.leader else deadline(role))
        for name in ("_quorum_deadline", "_storage_deadline"):
            patch.setattr(Leader, name, lambda _: inf)
        yield


@pytest.mark.usefixtures("lasting_leader")
def test_local_queries_see_the_commands_of_all_workers_also_while_the_host_is_stuck(follower):
    host, writer, reader, _ = follower
    for _ in range(20):
        assert writer.tally.add() == host.tally.peek()
        assert writer.tally.add() == reader.tally.peek()
    own = id(host.client.node.hosted.replica.machine.state)
    BLOCKED[own] = threading.Event()
    try:
        for _ in range(3):
            assert writer.tally.add() == reader.tally.peek() == host.tally.peek()
        assert reader.tally.replica() != own
    finally:
        BLOCKED.pop(own).set()
    wait_for(lambda: reader.tally.replica() == own)


def test_a_command_stays_visible_after_all_workers_were_recycled_together(follower, start, monkeypatch):
    host, writer, reader, _ = follower
    monkeypatch.setattr(standby, "TAKEOVER_DELAY", 1000)
    monkeypatch.setattr(freshness, "CUT_OFF", 1000)
    reader.close()
    writer.tally.add()
    host.close()
    total = writer.tally.add()
    writer.close()
    assert start(int(host.client.node._options.directory.name), 3).tally.peek() == total


def test_an_index_of_a_previous_cluster_is_forgotten(start):
    worker = start()
    worker.client.node._roster.board.acknowledge(1_000_000)
    assert worker.tally.add() == worker.tally.peek() == 1
    assert 0 < worker.client.node._roster.board.acknowledged() <= worker.client.node.hosted.raft.applied_index


@pytest.mark.usefixtures("lasting_leader")
def test_a_query_leaves_a_host_that_is_stuck_in_the_command_of_a_different_machine(follower):
    host, _, reader, others = follower
    machine = host.client.node.hosted.replica.machine
    BLOCKED[id(machine.state)] = threading.Event()
    try:
        others[0].tally.add()
        wait_for(lambda: machine.runner.running == "add")
        with ThreadPoolExecutor() as pool:
            assert {*pool.map(lambda _: reader.tally.peek(), range(8))} == {4}
        assert not machine.state_thread.is_rejecting
    finally:
        BLOCKED.popitem()[1].set()


def test_a_node_that_is_cut_off_answers_from_what_it_has(follower, monkeypatch):
    monkeypatch.setattr(freshness, "CUT_OFF", 0.5)
    host, writer, reader, others = follower
    total = host.tally.add()
    for each in others:
        each.close()
    writer.client.node._roster.board.acknowledge(1_000_000)  # As if the node had missed the last commands.
    assert reader.tally.peek() == host.tally.peek() == total


def test_the_linearizability_check_ignores_a_local_query_that_reads_the_log(start, monkeypatch):
    monkeypatch.setattr("pyraft_lite.objects.replica.local_queries.QUERIES_PER_TURN", 1)
    host, other = start(), start()
    with check_linearizability(Tally):
        host.tally.add()
        assert 0 < host.tally.index() <= other.tally.index()


@contextmanager
def stalled(host):
    """Keeps a follower from learning of new entries, while its state thread stays free."""
    raft, requests = host.client.node.hosted.raft, []
    raft.internal.handle = lambda *request: requests.append(request)

    def resume():
        del raft.internal.handle
        for request in requests:
            raft.internal.handle(*request)

    try:
        yield
    finally:
        host.client._own.loop.call_soon_threadsafe(resume)


@pytest.fixture
def lone_follower(start, monkeypatch):
    """The host of a follower that has no board, as under ``serve``."""
    monkeypatch.setattr("pyraft_lite.objects.hosting.embedded.Roster", lambda *_: None)
    hosts = [start(machine, 3) for machine in range(3)]
    assert [each.tally.add() for each in hosts] == [1, 2, 3]
    return next(each for each in hosts if not each.leads)


@pytest.mark.usefixtures("lasting_leader")
def test_a_local_query_and_a_watch_wait_for_the_replica_but_a_command_does_not(lone_follower):
    tally = lone_follower.tally
    with ThreadPoolExecutor() as pool:
        with stalled(lone_follower):
            total = pool.submit(tally.add).result(WAIT_TIMEOUT / 2)
            peek, watch = pool.submit(tally.peek), pool.submit(next, tally.watch(Tally.peek))
            assert not wait([peek, watch], timeout=0.2).done
        assert peek.result() == watch.result() == total


@pytest.mark.usefixtures("lasting_leader")
def test_the_host_of_a_follower_uses_a_lane_and_sees_those_commands(lone_follower):
    tally = lone_follower.tally
    wait_for(lambda: is_direct(tally.add))
    total = tally.peek()
    with ThreadPoolExecutor() as pool:
        with stalled(lone_follower):
            tally.add()
            peek = pool.submit(tally.peek)
            assert not wait([peek], timeout=0.2).done
        assert peek.result() == total + 1
    with lone_follower.client.node.hosted.replica.machine.lock:  # As in a signal handler during a local query.
        assert not is_direct(tally.add)


def test_a_long_call_timeout_does_not_prolong_the_wait_of_local_queries(lone_follower):
    with call_timeout(10 * WAIT_TIMEOUT):
        lone_follower.tally.add()
    node = lone_follower.client.node
    assert node.hosted._catch_up_deadline <= time.monotonic() + node._timeout
