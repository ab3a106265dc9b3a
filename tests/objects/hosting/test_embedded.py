"""Nodes inside of a program."""

import asyncio
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from grpc_lite.addresses import ListenError
from pyraft_lite import OutcomeUnknownError, Replicated, command, query
from pyraft_lite.core.errors import StorageError
from pyraft_lite.testing.processes import free_ports


@dataclass
class Names(Replicated):
    taken: list[str] = field(default_factory=list)

    @command
    def take(self, name: str) -> None:
        self.taken.append(name)

    @query(local=True)
    def count(self) -> int:
        return len(self.taken)


@pytest.fixture
def addresses() -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(3)]


@pytest.fixture
def nodes(addresses: list[str], tmp_path: Path) -> Iterator[list]:
    """Three nodes on threads of this process, with a leader."""
    connections = [Counter.node(each, data=tmp_path / each, peers=addresses) for each in addresses]
    with ExitStack() as stack:
        counters = [stack.enter_context(each) for each in connections]
        connections[0].wait_ready(30)
        yield counters


def settings_of_the_interpreter() -> tuple[object, ...]:
    handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)]
    return *handlers, logging.getLogger().handlers, logging.getLogger().level, sys.getswitchinterval()


def test_a_program_runs_nodes_on_threads(addresses: list[str], tmp_path: Path) -> None:
    before, threads = settings_of_the_interpreter(), {*threading.enumerate()}

    async def run() -> None:
        settings = settings_of_the_interpreter()
        async with AsyncExitStack() as stack:
            connections = [Counter.node(each, data=tmp_path / each, peers=",".join(addresses)) for each in addresses]
            counters = [await stack.enter_async_context(each) for each in connections]
            await connections[2].ready(30)
            for number, counter in enumerate(counters * 2, 1):
                assert await counter.add() == number
            async with asyncio.timeout(30):
                while settings_of_the_interpreter() != settings:  # noqa: ASYNC110  # Until a slow job has finished.
                    await asyncio.sleep(0.01)

    asyncio.run(run())
    assert settings_of_the_interpreter() == before
    assert threads.issuperset(threading.enumerate())


def test_each_node_shows_the_effect_of_its_own_commands(addresses: list[str], tmp_path: Path) -> None:
    """On a follower, a local read after a command would else lack it until the next message of the leader."""
    connections = [Names.node(each, data=tmp_path / each, peers=addresses) for each in addresses]
    with ExitStack() as stack:
        nodes = [stack.enter_context(each) for each in connections]
        for number, names in enumerate(nodes * 5):
            names.take("Ada" * (20_000 if number % 2 else 1))  # A large command travels alone.
            assert names.count() == number + 1
    with Names.node(addresses[2], data=tmp_path / addresses[2]) as alone:  # It has run the last command.
        assert alone.count() == number + 1


def test_nodes_commit_while_a_handler_is_busy(nodes: list) -> None:
    """The handler never waits, so the nodes run only when the interpreter interrupts it."""
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(lambda: [counter.add() for counter in nodes])
        while not adding.done():
            sum(range(100))
    assert adding.result() == [1, 2, 3]


def test_an_argument_that_is_invalid_is_named(addresses: list[str], tmp_path: Path) -> None:
    for address, options, error in (
        ("nowhere", {}, "nowhere"),
        (50051, {}, "invalid address '50051'"),
        (addresses[0], {"peers": "b"}, "'--peers': invalid target 'b'"),
        (addresses[0], {"heartbeat": "1s"}, "unknown keyword 'heartbeat': want one of .*heartbeat_timeout"),
        (addresses[0], {"heartbeat_timeout": "soon"}, "'--heartbeat_timeout'"),
    ):
        with pytest.raises(ValueError, match=error), Counter.node(address, data=tmp_path, **options):
            pass


def test_the_program_may_change_its_directory(
    addresses: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with Counter.node(addresses[0], data="data", peers=dict.fromkeys(addresses[:1]).keys()) as counter:
        monkeypatch.chdir("/")
        assert counter.add() == 1


async def test_a_task_that_watches_can_be_cancelled(addresses: list[str], tmp_path: Path) -> None:
    async with Names.node(addresses[0], data=tmp_path, bootstrap=True) as names:
        is_seen = asyncio.Event()

        async def watch() -> None:
            async for _ in names.watch(Names.count):
                is_seen.set()

        watching = asyncio.create_task(watch())
        await is_seen.wait()
        await names.count()  # Meanwhile, the thread of the node begins to wait for the next result.
        watching.cancel()
        with pytest.raises(asyncio.CancelledError):
            await watching


def test_the_peers_may_be_the_other_nodes(addresses: list[str], tmp_path: Path) -> None:
    with ExitStack() as stack:
        for address in addresses:
            node = Counter.node(address, data=tmp_path / address, peers=[each for each in addresses if each != address])
            counter = stack.enter_context(node)
        assert counter.add() == 1


def test_an_address_in_use_fails_on_entering(addresses: list[str], tmp_path: Path) -> None:
    with Counter.node(addresses[0], data=tmp_path / "first", peers=addresses[:1]) as counter:
        counter.add()  # Now all its threads have started.
        before = {*threading.enumerate()}
        with (
            pytest.raises(ListenError, match="in use"),
            Counter.node(addresses[0], data=tmp_path / "x", peers=addresses),
        ):
            pass
        assert before.issuperset(threading.enumerate())


@pytest.mark.parametrize(("address", "directory", "error"), [(1, "first", StorageError), (0, "second", ListenError)])
def test_different_nodes_share_nothing(
    address: int, directory: str, error: type[Exception], addresses: list[str], tmp_path: Path
) -> None:
    with (
        Counter.node(addresses[0], data=tmp_path / "first", bootstrap=True),
        pytest.raises(error, match=r"in use.*the same class, address and data"),
        Counter.node(addresses[address], data=tmp_path / directory, bootstrap=True),
    ):
        pass


def test_a_failed_start_releases_the_address(addresses: list[str], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        http_address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(ListenError, match="in use"):
            Counter.node(addresses[0], data=tmp_path, bootstrap=True, http_address=http_address).__enter__()
    with Counter.node(addresses[0], data=tmp_path, bootstrap=True, timeout=60) as counter:
        assert counter.add() == 1


def test_a_node_that_fails_tells_the_program(addresses: list[str], tmp_path: Path) -> None:
    def call_until_it_fails(counter: type[Counter]) -> None:
        while True:
            with suppress(TimeoutError, OutcomeUnknownError):
                counter.add()

    def run() -> None:
        node = Counter.node(addresses[0], data=tmp_path / "a", bootstrap=True, timeout=2)
        with node as counter:
            node.wait_ready(30)
            counter.add()
            for file in (tmp_path / "a").glob("*.*"):
                file.unlink()
            with pytest.raises(RuntimeError, match=r"the node of Counter has stopped: .* was deleted or replaced"):
                call_until_it_fails(counter)
            with pytest.raises(RuntimeError, match="the node of Counter has stopped"):
                node.wait_ready(0.1)

    with pytest.raises(StorageError, match="was deleted or replaced"):
        run()


def test_a_forked_process_calls_the_object_and_keeps_nothing_of_the_node(addresses: list[str], tmp_path: Path) -> None:
    """Neither the lock of its directory, nor its address or connections."""
    (called, calls), (ended, ends) = os.pipe(), os.pipe()
    node = Counter.node(addresses[0], data=tmp_path, bootstrap=True)
    with node as counter:
        counter.add()
        child = os.fork()
        if not child:
            signal.alarm(60)
            counter.add()
            node.__exit__(None, None, None)
            os.write(calls, b"1")
            os.close(ends)
            os.read(ended, 1)
            os._exit(0)
        os.read(called, 1)
    with Counter.node(addresses[0], data=tmp_path) as counter:
        assert counter.add() == 3
    os.close(ends)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
