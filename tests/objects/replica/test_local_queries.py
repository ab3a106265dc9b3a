"""A node inside a program runs local queries on their callers' threads, and calls itself without the network."""

import asyncio
import contextvars
import decimal
import multiprocessing
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest

from pyraft_lite import CommandError, Replicated, command, query
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.objects.codec.calls.encoder import CallEncoder
from pyraft_lite.objects.replica.local_queries import LocalQueries
from pyraft_lite.testing.processes import free_ports
from tests.objects.machine.logs import snapshot_of

hooks = {}
"""Functions that methods call, by name. They let a test stop a method halfway."""


def hook(name):
    return hooks.get(name, lambda: None)()


class Stamp:
    def __getstate__(self):
        hook("snapshot")
        return {}


@dataclass
class Accounts(Replicated):
    balances: list[int] = field(default_factory=lambda: [100, 0])
    stamp: Stamp = field(default_factory=Stamp, compare=False)

    @command
    def move(self) -> int:
        self.balances[0] -= 1
        hook("move")
        self.balances[1] += 1
        return self.balances[1]

    @query(local=True)
    def all(self) -> list[int]:
        hook("all")
        return self.balances

    @query(local=True)
    def halves(self) -> tuple[int, int]:
        first = self.balances[0]
        hook("halves")
        return first, self.balances[1]

    @query(local=True)
    def thread(self) -> int:
        return threading.get_ident()

    @query(local=True)
    def balance(self, number: int) -> int:
        return self.balances[number]

    @query
    def total(self) -> int:
        hook("total")
        return sum(self.balances)


@pytest.fixture
def node(tmp_path):
    (port,) = free_ports(1)
    yield Accounts.node(f"127.0.0.1:{port}", data=tmp_path, bootstrap=True, max_command_time=0.3, state_checks="off")
    hooks.clear()


@pytest.fixture
def accounts(node):
    with node as connected:
        connected.move()
        yield connected
        hooks.clear()


def stop_at(name):
    """Returns an event that is set when the method has stopped, and one that lets it continue."""
    reached, resume = threading.Event(), threading.Event()
    hooks[name] = lambda: (reached.set(), resume.wait(30))
    return reached, resume


def test_a_local_query_runs_on_the_calling_thread_and_returns_a_copy(accounts):
    assert threading.get_ident() in {accounts.thread() for _ in range(100)}
    accounts.all().clear()
    assert accounts.all() == [99, 1]
    with pytest.raises(IndexError):
        accounts.balance(2)


def test_a_local_query_never_sees_half_a_command(accounts, monkeypatch):
    reached, resume = stop_at("move")
    run = LocalQueries.run
    monkeypatch.setattr(LocalQueries, "run", lambda *arguments: (run(*arguments), resume.set())[0])
    with ThreadPoolExecutor() as threads:
        threads.submit(accounts.move)
        assert reached.wait(30)
        assert accounts.all() == [98, 2]


def test_a_command_waits_for_a_local_query(node, accounts):
    reached, resume = stop_at("all")
    with ThreadPoolExecutor() as threads:
        reading = threads.submit(accounts.all)
        assert reached.wait(30)
        moving = threads.submit(accounts.move)
        while not (node._client.node.hosted.replica.machine.is_busy or moving.done()):
            time.sleep(0.001)
        resume.set()
        assert (reading.result(), moving.result()) == ([99, 1], 2)


def test_a_local_query_never_sees_half_a_restore_or_a_repair(node, accounts, monkeypatch):
    machine = node._client.node.hosted.replica.machine
    snapshot = snapshot_of(machine).read()
    accounts.move()

    async def install():  # Both replace the state in this way.
        machine.install(*machine.load(snapshot))

    reached, resume = stop_at("install")
    run, on_restore = LocalQueries.run, machine.host.on_restore
    machine.host.on_restore = lambda: (hook("install"), on_restore())
    monkeypatch.setattr(LocalQueries, "run", lambda *arguments: (run(*arguments), resume.set())[0])
    installing = node._thread.submit(install())
    assert reached.wait(30)
    assert accounts.thread() != threading.get_ident()
    installing.result()
    assert accounts.halves() == (99, 1)


async def test_a_slow_command_does_not_block_the_event_loop_of_a_reader(node):
    async with node as accounts:
        reached, resume = stop_at("move")
        moving = asyncio.create_task(accounts.move())
        assert await asyncio.to_thread(reached.wait, 30)
        reading = asyncio.create_task(accounts.all())
        await asyncio.sleep(0.01)  # The event loop runs, and the query must not return meanwhile.
        assert not reading.done()
        resume.set()
        assert (await reading, await moving) == ([99, 1], 1)


@pytest.mark.parametrize("name", ["all", "total"])
def test_no_query_runs_while_a_snapshot_is_encoded(node, accounts, name):
    hosted, order = node._client.node.hosted, []
    reached, resume = stop_at("snapshot")
    hooks[name] = lambda: order.append(resume.is_set())
    snapshot = node._thread.submit(hosted.raft.snapshot())
    assert reached.wait(30)
    with ThreadPoolExecutor() as threads:
        reading = threads.submit(getattr(accounts, name))
        while not (len(hosted.replica.thread._line) > 1 or reading.done()):  # The snapshot has the first place.
            time.sleep(0.001)
        assert not hosted.replica.thread.busy_time
        resume.set()
        assert reading.result() in ([99, 1], 100)
    assert order == [True]
    snapshot.result()


def test_a_snapshot_waits_for_a_local_query(node, accounts):
    hosted, order = node._client.node.hosted, []
    reached, resume = stop_at("all")
    hooks["snapshot"] = lambda: order.append(resume.is_set())
    with ThreadPoolExecutor() as threads:
        threads.submit(accounts.all)
        assert reached.wait(30)
        snapshot = node._thread.submit(hosted.raft.snapshot())
        while not (hosted.replica.machine.is_busy or snapshot.done()):
            time.sleep(0.001)
        resume.set()
    snapshot.result()
    assert order[0]


async def test_a_loop_that_polls_lets_other_tasks_run(node):
    async with node as accounts:
        await accounts.total()  # Otherwise the loop would spin during the election.
        moving = asyncio.create_task(accounts.move())
        while not await accounts.balance(1):
            pass
        await moving


@pytest.mark.parametrize("raised", [KeyboardInterrupt, SystemExit])
def test_the_exception_of_a_signal_handler_reaches_the_program_and_frees_the_state(accounts, raised):
    def handle(*_):
        raise raised

    previous = signal.signal(signal.SIGUSR1, handle)
    hooks["all"] = lambda: (
        threading.current_thread() is threading.main_thread() and os.kill(os.getpid(), signal.SIGUSR1)
    )
    try:
        with pytest.raises(raised):
            [accounts.all() for _ in range(100)]
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert accounts.move() == 2


def test_a_time_limit_that_interrupts_the_copy_of_a_result_arrives_as_itself(accounts, monkeypatch):
    def interrupt(*_):
        monkeypatch.undo()
        raise TimeoutError("soft limit")

    accounts.all()
    monkeypatch.setattr(CallEncoder, "encode", interrupt)
    with pytest.raises(TimeoutError, match="soft limit"):
        accounts.all()


def test_a_signal_handler_may_call_a_command_during_a_local_query(accounts):
    def interrupt():
        hooks.clear()
        os.kill(os.getpid(), signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, lambda *_: accounts.move())
    hooks["halves"] = interrupt
    try:
        assert accounts.halves() == (98, 2)
    finally:
        signal.signal(signal.SIGUSR1, previous)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_fork_during_a_local_query_can_call_from_any_thread(accounts):
    def read_in_threads():
        with ThreadPoolExecutor(8) as threads:
            assert [*threads.map(accounts.balance, [1] * 32)] == [1] * 32

    reached, resume = stop_at("all")
    with ThreadPoolExecutor() as threads:
        threads.submit(accounts.all)
        assert reached.wait(30)
        child = multiprocessing.get_context("fork").Process(target=read_in_threads)
        child.start()
        resume.set()
    child.join()
    assert child.exitcode == 0


def test_an_endless_local_query_is_interrupted(accounts):
    def spin():
        while True:
            pass

    hooks["all"] = spin
    with pytest.raises(CommandError, match="all was interrupted"):
        accounts.all()
    assert accounts.move() == 2


def test_the_leader_calls_itself_without_the_network(accounts, monkeypatch):
    with monkeypatch.context() as patched:
        patched.delattr(LeaderChannel, "attempt")
        assert (accounts.move(), accounts.total()) == (2, 100)


@pytest.mark.parametrize("on_state_thread", [False, True])
def test_a_query_leaves_no_context_variable_behind(node, monkeypatch, on_state_thread):
    user, seen = contextvars.ContextVar("user", default="nobody"), []

    def look():
        seen.append((user.get(), decimal.getcontext().prec))

    def sign_in():
        look()
        user.set("admin")
        decimal.getcontext().prec = 3

    if on_state_thread:
        monkeypatch.setattr(LocalQueries, "run", lambda *_: None)
    hooks.update(all=sign_in, move=look)
    with node as accounts:
        for _ in range(2):
            accounts.move()
            accounts.all()
    assert seen == [("nobody", 28)] * 4


def test_a_node_without_data_does_not_answer_from_the_defaults(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    node = Accounts.node(addresses[0], data=tmp_path, peers=addresses, timeout=0.5)
    with node as accounts, pytest.raises(TimeoutError):
        accounts.all()
