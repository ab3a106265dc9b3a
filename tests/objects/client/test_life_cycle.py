"""Clients are closed, dropped, pickled, and rejected by a node that has too many."""

import gc
import pickle
import time
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from examples.classes.counter import Counter
from grpc_lite.server import connections
from pyraft_lite.clients.backoff import Backoff
from pyraft_lite.locks import Locks
from pyraft_lite.testing.processes import free_ports
from tests.objects.test_exit import PRELUDE, run


@dataclass
class App(Counter, Locks):
    """Has calls, watches and holds."""


def new_node(directory):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return address, App.node(address, data=directory, peers=[address], timeout=40)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    address, connection = new_node(tmp_path_factory.mktemp("node"))
    with connection as app:
        app.add()
        yield address, app


@pytest.fixture
def address(node):
    return node[0]


def client_of(proxy):
    return proxy.__replicated_client__._client


def wait_closed(client):
    deadline = time.monotonic() + 30
    while not client._own.channel._closed:
        assert time.monotonic() < deadline
        gc.collect()
        time.sleep(0.01)


def test_close_stops_all_proxies_and_watches_of_a_connection(address):
    connection = App.connect(address)
    first, second = connection.open(), connection.open()
    watch = first.watch(App.read)
    next(watch)
    connection.close()
    connection.close()
    assert not list(watch)
    for proxy in first, second:
        with pytest.raises(RuntimeError, match="is closed"):
            proxy.add()
    with connection as app:
        assert app.add()
        connection.close()


@pytest.mark.parametrize("user", ["connection", "proxy", "watch", "hold"])
def test_a_client_closes_after_its_last_user(user, address, recwarn):
    users = {"connection": App.connect(address)}
    users["proxy"] = users["connection"].open()
    client = client_of(users["proxy"])
    users["watch"] = users["proxy"].watch(App.read)
    next(users["watch"])
    if user == "hold":
        users["hold"] = users["proxy"].hold("lock")
        users["hold"].__enter__()
    users = {user: users[user]}
    gc.collect()
    assert not any("unclosed connection to App" in str(each.message) for each in recwarn)
    if user == "hold":
        users["hold"].__exit__(None, None, None)
    users.clear()
    wait_closed(client)
    assert [each.category for each in recwarn if "connection to App" in str(each.message)] == [ResourceWarning]


def test_a_fork_that_skips_the_hooks_of_python_gets_its_own_session(address):
    program = """
import ctypes, signal, sys, time
sys.setswitchinterval(100)  # The child would wait forever for a thread that has asked for the GIL.
counter = Counter.connect(address, timeout=40).open()
counter.add()
client = counter.__replicated_client__._client
token = client._own.session.token
time.sleep(0.3)  # Lets the event loop become idle.
if not ctypes.PyDLL(None).fork():
    signal.alarm(30)
    counter.add()
    print(client._own.session.token != token, flush=True)
    os._exit(0)
os.wait()
"""
    assert run(PRELUDE + program, address) == ["True"]


def test_neither_a_fork_nor_the_exit_finalizes_a_client(address):
    program = """
warnings.filterwarnings("ignore", ".*multi-threaded")
warnings.filterwarnings("always", "unclosed connection")
counter = Counter.connect(address, timeout=40).open()
counter.add()
session = counter.__replicated_client__._client._own.session
if not os.fork():
    del counter
    os._exit(0)
os.wait()
counter.add()
print(counter.__replicated_client__._client._own.session is session)
"""
    assert run(PRELUDE + program, address) == ["True"]


def test_a_pickled_proxy_is_a_client_with_a_new_session(node, recwarn):
    address, embedded = node
    with App.connect(address) as connected:
        for original in connected, embedded:
            before = original.add()
            copy = pickle.loads(pickle.dumps(original))
            assert copy.add() == before + 1
            client = client_of(copy)
            assert client._own.session.token != client_of(original)._own.session.token
            del copy
            wait_closed(client)
            assert original.add() == before + 2
    assert not any("unclosed connection to App" in str(each.message) for each in recwarn)


async def test_unsupported_uses_name_the_alternative(address):
    connection = App.connect(address)
    async with connection as app:
        with pytest.raises(TypeError, match=r"asynchronous.*open\(\)"):
            pickle.dumps(app)
        with pytest.raises(RuntimeError, match="leave that block"):
            connection.close()
    with pytest.raises(TypeError, match=r"memory.*connect\(\)"):
        pickle.dumps(App.in_memory().open())
    with pytest.raises(ValueError, match="invalid timeout of -1 s"):
        App.connect(address, timeout=-1).open()


def test_a_rejected_client_reports_the_overload(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "client_limit", lambda _: 2)
    backoffs = iter([0.1, 0.2, 0.4])  # The next one exceeds the timeout, so the call fails without waiting for it.
    address, node = new_node(tmp_path)

    def add_clients(stack):
        for _ in range(3):
            stack.enter_context(App.connect(address, timeout=40)).add()

    with node as embedded, ExitStack() as stack:
        embedded.add()
        monkeypatch.setattr(Backoff, "after", lambda *_: next(backoffs, 1000))
        monkeypatch.setattr("pyraft_lite.objects.client.call.Call._reserve", lambda _: 1000)  # Nor is it shortened.
        with pytest.raises(TimeoutError, match="overloaded") as raised:
            add_clients(stack)
        assert "no node leads" not in str(raised.value)
