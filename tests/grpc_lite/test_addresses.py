"""Addresses."""

import asyncio
import contextlib
import queue
import socket
import subprocess
import sys
import threading
from typing import Any

import grpc
import pytest

from grpc_lite import addresses
from grpc_lite.addresses import connect, listen_all, resolve, split_address
from grpc_lite.client.channel import Channel
from grpc_lite.status import CallError
from pyraft_lite.clients.targets import endpoints_of
from pyraft_lite.testing.processes import free_ports
from tests.support.platforms import needs_loopback_range, needs_proc


@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("localhost:50051", ("localhost", 50051)),
        ("10.0.0.1:1", ("10.0.0.1", 1)),
        ("[::1]:50051", ("::1", 50051)),
        (":50051", ("", 50051)),
        ("host:0", ("host", 0)),
        ("host:65535", ("host", 65535)),
    ],
)
def test_an_address_is_split_into_host_and_port(address: str, parts: tuple[str, int]) -> None:
    assert split_address(address) == parts


@pytest.mark.parametrize(
    "address",
    ["", "host", "host:", "host:x", "host:-1", "host:65536", "::1:1", "host:²", "a:b:1", "a b:1", "http://a:1"],
)
def test_what_is_no_address_is_refused_by_name(address: str) -> None:
    with pytest.raises(ValueError, match="want host:port") as failure:
        split_address(address)
    assert repr(address) in str(failure.value)


@pytest.mark.parametrize("host", ["a..b", "a" * 64])
async def test_a_name_that_cannot_exist_is_unknown(host: str) -> None:
    with pytest.raises(OSError, match=f"'{host}' is not a valid host name"):
        await resolve(f"{host}:1")


async def test_names_without_an_answer_delay_no_other_and_are_looked_up_once_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    really, answer, lookups = socket.getaddrinfo, threading.Event(), []

    def getaddrinfo(host: str, *others: Any, **more: Any) -> list[Any]:
        if host.endswith(".test"):
            lookups.append(host)
            answer.wait(10)
        return really("127.0.0.1", *others, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    names = [f"{number}.test" for number in range(40)]
    for _ in range(3):
        attempts = [asyncio.create_task(resolve(f"{name}:1")) for name in names]
        await asyncio.sleep(0)
        for attempt in attempts:
            attempt.cancel()
    waiting = asyncio.create_task(resolve("0.test:1"))
    await asyncio.sleep(0)  # It begins to wait.
    async with asyncio.timeout(5):
        assert (await resolve("localhost:1"))[0][4] == ("127.0.0.1", 1)
        answer.set()
        assert (await waiting)[0][4] == ("127.0.0.1", 1)
    assert sorted(lookups) == sorted(names)


async def test_a_lookup_works_again_once_threads_can_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async with asyncio.timeout(10), Channel("localhost:1") as channel:
        with monkeypatch.context() as shortage:
            shortage.setattr(threading.Thread, "start", start)
            with pytest.raises(OSError, match="cannot look up 'localhost': can't start new thread"):
                await resolve("localhost:1")
            with pytest.raises(CallError, match="cannot look up 'localhost'") as failure:
                await channel.unary_unary("/Echo/Unary")(b"")
            assert failure.value.code() is grpc.StatusCode.UNAVAILABLE
        assert await resolve("localhost:1")


@pytest.mark.parametrize("error", [MemoryError("none left"), ValueError("odd")])
async def test_a_lookup_that_fails_unexpectedly_ends_its_calls(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def getaddrinfo(*_: Any, **_more: Any) -> None:
        raise error

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with asyncio.timeout(10), Channel("localhost:1") as channel:
        with pytest.raises(CallError, match=f"failed to connect: {error}"):
            await channel.unary_unary("/Echo/Unary")(b"")


def run(script: str) -> str:
    """Runs a script in a process of its own, and returns its output."""
    return subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, text=True, timeout=60).stdout


def test_a_forked_process_does_not_wait_for_a_lookup_of_its_parent() -> None:
    script = """
import asyncio, os, socket, threading
from grpc_lite.addresses import resolve

really, answer = socket.getaddrinfo, threading.Event()

def getaddrinfo(*arguments, **more):
    answer.wait()
    return really(*arguments, **more)

async def fork():
    socket.getaddrinfo = getaddrinfo
    waiting = asyncio.create_task(resolve("localhost:1"))
    await asyncio.sleep(0)
    child = os.fork()
    socket.getaddrinfo = really
    answer.set()
    return child

if not asyncio.run(fork()):
    print(asyncio.run(asyncio.wait_for(resolve("localhost:1"), 10))[0][4][1], flush=True)
    os._exit(0)
os.wait()
"""
    assert run(script) == "1\n"


@needs_proc
def test_to_connect_takes_no_thread() -> None:
    script = """
import os, socket, uvloop
from grpc_lite.addresses import connect_to

with socket.create_server(("127.0.0.1", 0)) as server:
    place = (socket.AF_INET, socket.SOCK_STREAM, 0, "", server.getsockname())
    loop = uvloop.new_event_loop()
    before = len(os.listdir("/proc/self/task"))  # An older libuv has a kernel thread for io_uring.
    loop.run_until_complete(connect_to(place)).close()
    print(len(os.listdir("/proc/self/task")) - before)
"""
    assert run(script) == "0\n"


async def test_a_connection_to_oneself_is_refused_and_leaves_the_port_free(monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)
    set_options = addresses.set_options

    def take_the_port(connection: socket.socket) -> None:
        """The kernel may do the same on a machine whose node is down."""
        set_options(connection)
        connection.bind(("127.0.0.1", port))

    with monkeypatch.context() as context:
        context.setattr(addresses, "set_options", take_the_port)
        with pytest.raises(ConnectionRefusedError):
            await connect(f"127.0.0.1:{port}")
    for listener in await listen_all(f"127.0.0.1:{port}"):
        listener.close()


async def connect_from_own_port(server: socket.socket) -> socket.socket:
    """Connects from a port that no other process uses. The system may give a connection one that others use, too."""
    while True:
        connection = await connect(f"127.0.0.1:{server.getsockname()[1]}")
        with socket.socket() as other, contextlib.suppress(OSError):
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            other.bind(("127.0.0.1", connection.getsockname()[1]))
            return connection
        connection.close()
        server.accept()[0].close()


async def test_a_node_can_listen_on_the_port_of_a_connection_to_another() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = await connect_from_own_port(server)
        address = f"127.0.0.1:{connection.getsockname()[1]}"
        for listener in await listen_all(address):
            listener.close()
        connection.close()  # First, so that the port waits for late packets.
        server.accept()[0].close()
        for listener in await listen_all(address):
            listener.close()


async def test_the_zone_of_a_link_local_address_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    found = (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("fe80::1", 50051, 0, 7))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **_more: [found])
    assert await endpoints_of("[fe80::1%eth0]:50051") == ["[fe80::1%7]:50051"]


@needs_loopback_range
@pytest.mark.parametrize("failing", [0, 1, 2])
async def test_the_first_address_that_answers_is_connected_to(monkeypatch: pytest.MonkeyPatch, failing: int) -> None:
    with socket.create_server(("127.0.0.9", 0)) as server:
        port = server.getsockname()[1]
        ips = [*("127.0.0.8", "127.0.0.7")[:failing], "127.0.0.9"]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in ips]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **_more: found)
        with await connect(f"localhost:{port}") as connection:
            assert connection.getpeername() == ("127.0.0.9", port)


async def test_a_slow_lookup_delays_only_the_first_call(monkeypatch: pytest.MonkeyPatch) -> None:
    really, answers = socket.getaddrinfo, queue.Queue()
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *others, **more: really(answers.get(), *others, **more))

    async def found() -> str:
        return (await resolve("moving.test:1"))[0][4][0]

    async with asyncio.timeout(30):
        answers.put("127.0.0.1")
        assert [await found(), await found()] == ["127.0.0.1"] * 2
        answers.put("127.0.0.2")
        while await found() != "127.0.0.2":  # noqa: ASYNC110  # The lookup ends in its own thread.
            await asyncio.sleep(0)
    answers.put("127.0.0.2")  # Ends a lookup that is still waiting.


@pytest.mark.parametrize(("failure", "is_kept"), [(socket.EAI_AGAIN, True), (socket.EAI_NONAME, False)])
async def test_only_a_temporary_failure_keeps_the_previous_result(monkeypatch, failure, is_kept):
    really, answers, name = socket.getaddrinfo, queue.Queue(), f"flaky{-failure}.test:1"

    def look_up(_host, *others, **more):
        if answers.get():
            raise socket.gaierror(failure, "no answer")
        return really("127.0.0.1", *others, **more)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    answers.put(False)
    first = await resolve(name)
    answers.put(True)
    with contextlib.suppress(socket.gaierror):  # On a busy machine, the previous result comes first.
        await resolve(name)
    while name in addresses._lookups.get():  # noqa: ASYNC110  # The lookup ends in its own thread.
        await asyncio.sleep(0)
    waiting = asyncio.create_task(resolve(name))
    await asyncio.wait([waiting], timeout=10 if is_kept else 3 * addresses.SLOW_LOOKUP)
    assert waiting.done() == is_kept
    answers.put(False)
    assert await waiting == first
