"""Blocking threads do their own I/O, and the event loop takes over whenever that fails."""

import errno
import gc
import os
import signal
import socket
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count

import pytest

from examples.classes.counter import Counter
from grpc_lite.client import blocking
from grpc_lite.client.connection import PROBE_INTERVAL
from pyraft_lite import OutcomeUnknownError, call_timeout, command, idempotency_key, query
from pyraft_lite.objects.client import calls, session
from pyraft_lite.objects.client.call_queue import CallQueue
from pyraft_lite.objects.client.direct import lane, link
from pyraft_lite.objects.client.drivers import first_attempt
from pyraft_lite.objects.client.drivers.direct_caller import DirectCaller
from pyraft_lite.testing import LocalCluster, check_linearizability
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.test_exit import PRELUDE, run
from tests.support.certificates import Authority
from tests.support.platforms import needs_linux
from tests.support.sizes import size
from tests.support.timing import set_probe_interval

GATE, ENTERED = threading.Event(), []


def pass_gate():
    ENTERED.append(None)
    assert GATE.wait(WAIT_TIMEOUT)


@dataclass
class App(Counter):
    @command
    def slow_add(self) -> int:
        pass_gate()
        return self.add()

    @query
    def slow_read(self) -> int:
        pass_gate()
        return self.read()

    @query
    def repeat(self, data: bytes, times: int = 1) -> bytes:
        return data * times

    @query(local=True)
    def local_read(self) -> int:
        return self.read()


@pytest.fixture(autouse=True)
def eager_links(monkeypatch):
    for name, value in {"WARM_UP": 1, "FIRST_BACKOFF": 0, "IDLE_TIMEOUT": 1000, "CHECK_INTERVAL": 0.002}.items():
        monkeypatch.setattr(link, name, value)
    set_probe_interval(monkeypatch, 1000)
    GATE.clear()
    ENTERED.clear()
    yield
    GATE.set()


def new_worker(address, directory):
    return App.node(address, data=directory, peers=[address], timeout=WAIT_TIMEOUT)


@pytest.fixture(scope="module")
def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture(scope="module")
def host(address, tmp_path_factory):
    with new_worker(address, tmp_path_factory.mktemp("node")) as host:
        yield host


@pytest.fixture
def app(host, address):
    with App.connect(address, timeout=WAIT_TIMEOUT) as app:
        warm_up(app.add)
        warm_up(app.read)
        yield app


def client_of(proxy):
    return proxy.__replicated_client__._client


def wait_for(condition):
    deadline = time.monotonic() + WAIT_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


@contextmanager
def tracing(trace):
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(previous)


def is_direct(call):
    """Makes a call, and returns whether it has bypassed the event loop."""
    seen = set()
    with tracing(lambda frame, *_: seen.add(frame.f_code)):
        call()
    return CallQueue.run.__code__ not in seen


def warm_up(call):
    wait_for(lambda: is_direct(call))


class AtLine:
    """A trace function that acts like a signal handler, before the line of a call that has this number."""

    def __init__(self, number, handler):
        self._left, self._handler, self._is_in_call = number, handler, False

    @property
    def has_run(self):
        return self._left < 0

    def __call__(self, frame, event, _):
        self._is_in_call |= frame.f_code is DirectCaller.respond.__code__
        module = frame.f_globals.get("__name__", "")
        # An interruption anywhere in the parser of HTTP/2 is one of the line that has called it.
        if not self._is_in_call or not module.startswith(("pyraft_lite.objects.client", "grpc_lite.client")):
            return None
        if event == "line":
            self._left -= 1
            if self._left == -1:
                self._handler()
        return self


def each_line(handler):
    for number in count():
        yield (trace := AtLine(number, handler))
        if not trace.has_run:
            assert number > 50
            return


def interrupt():
    raise KeyboardInterrupt


def test_ctrl_c_at_any_line_leaves_the_client_usable_and_the_outcome_settled(app):
    for trace in each_line(interrupt):
        warm_up(app.add)
        before = app.read()
        with suppress(KeyboardInterrupt), tracing(trace):
            app.add()
        after = app.read()
        assert client_of(app)._own.session.is_settled
        assert not client_of(app)._own.session.in_flight
        assert after - before in (0, 1)
        assert app.add() == after + 1


class SoftTimeLimitError(Exception):
    pass


@contextmanager
def handling(handler):
    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, previous)


@pytest.mark.parametrize(
    "error",
    [TimeoutError("limit"), TimeoutError(errno.ETIMEDOUT, "limit"), OSError(), InterruptedError(), RuntimeError()],
    ids=repr,
)
def test_the_exception_of_a_signal_handler_interrupts_the_wait_for_a_response(app, error):
    def handle(number, frame):
        if not GATE.is_set():
            GATE.set()
            raise error

    def send_signal():
        wait_for(lambda: ENTERED)
        while not GATE.wait(0.05):  # A signal that arrives just before the system call does not interrupt it.
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = app.read()
    with handling(handle), ThreadPoolExecutor() as threads:
        threads.submit(send_signal)
        with pytest.raises(type(error)) as raised:
            app.slow_add()
    assert raised.value is error
    assert app.add() == before + 2


@contextmanager
def profiling(profile):
    previous = sys.getprofile()
    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(previous)


def check_signal_after(builtin, call, error):
    """Sends a signal when a C function of this name returns, and checks that ``call`` raises the handler's error."""

    def handle(*_):
        raise error

    def profile(frame, event, function):
        if event == "c_return" and function.__name__ == builtin:
            signal.raise_signal(signal.SIGUSR1)

    with handling(handle), pytest.raises(type(error)) as raised, profiling(profile):
        call()
    assert raised.value is error


@pytest.mark.parametrize("builtin", ["send", "recv"])
def test_the_exception_of_a_signal_handler_is_not_a_socket_error(app, builtin):
    check_signal_after(builtin, app.add, TimeoutError(errno.ETIMEDOUT, "limit"))
    assert app.read() + 1 == app.add()


@needs_linux("the size of the send queue")
def test_the_exception_of_a_signal_handler_interrupts_a_probe(app):
    queue = client_of(app)._own.query_lane.link.connection._queue
    check_signal_after("getsockopt", queue.look, TimeoutError("limit"))


def test_the_exception_of_a_signal_handler_interrupts_the_wakeup_of_the_event_loop(host):
    check_signal_after("send", host.add, TimeoutError("limit"))
    assert host.read() + 1 == host.add()


def test_the_exception_of_a_signal_handler_interrupts_the_start_of_a_watch(app):
    check_signal_after("send", app.watch(App.read).__next__, TimeoutError("limit"))


def test_the_exception_of_a_signal_handler_interrupts_the_call_that_opens_a_link(host, address):
    with App.connect(address, timeout=WAIT_TIMEOUT) as app:
        check_signal_after("send", app.add, RuntimeError("limit"))


def test_the_exception_of_a_signal_handler_interrupts_the_wakeup_of_a_thread(app, monkeypatch):
    monkeypatch.setattr(lane, "LINGER", 1000)
    commands = client_of(app)._own.command_lane
    assert commands.link.acquire(app)
    with ThreadPoolExecutor() as threads:
        other = threads.submit(app.add)
        wait_for(lambda: commands._waiting)
        (waiting,) = commands._waiting
        commands.link.release(app)
        check_signal_after("release", waiting.wake, RuntimeError("limit"))
        assert other.result() == app.read()


def test_the_exception_of_a_signal_handler_is_not_a_write_error_of_a_worker(host, address):
    with new_worker(address, client_of(host).node._options.directory) as worker:
        warm_up(worker.add)
        check_signal_after("pwrite", worker.add, TimeoutError("limit"))


def test_the_exception_of_a_signal_handler_is_not_a_mismatch_of_the_result(host):
    check_signal_after("decode", host.read, SoftTimeLimitError())


def test_the_exception_of_a_signal_handler_interrupts_a_local_query(host):
    host.local_read()
    check_signal_after("release", host.local_read, RuntimeError("limit"))


@pytest.mark.parametrize("name", ["send", "recv"])
def test_a_timeout_of_the_socket_is_retried(app, monkeypatch, name):
    connection, original = client_of(app)._own.command_lane.link.connection, getattr(socket.socket, name)

    def time_out(self, *arguments):
        if self is connection._socket:
            raise OSError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
        return original(self, *arguments)

    before = app.read()
    monkeypatch.setattr(socket.socket, name, time_out)
    assert app.add() == before + 1
    assert not connection.accepts_calls


def test_a_signal_handler_at_any_line_can_make_more_calls_than_a_session_keeps(app, monkeypatch):
    for module in (first_attempt, session):
        monkeypatch.setattr(module, "MAX_UNCONFIRMED", 2)
    results = []
    for trace in each_line(lambda: results.extend(app.add() for _ in range(3))):
        warm_up(app.add)
        before = app.read()
        with tracing(trace):
            results.append(app.add())
        assert sorted(results) == [*range(before + 1, app.read() + 1)]
        assert not client_of(app)._own.session.in_flight
        results.clear()


def test_an_interrupted_thread_loses_no_call_of_its_batch(app, monkeypatch):
    monkeypatch.setattr(lane, "LINGER", 1000)
    commands = client_of(app)._own.command_lane

    def add(trace):
        with suppress(KeyboardInterrupt), tracing(trace):
            app.add()

    with ThreadPoolExecutor(2) as threads:
        for trace in each_line(interrupt):
            warm_up(app.add)
            before = app.read()
            assert commands.link.acquire(threads)
            other = threads.submit(app.add)
            wait_for(lambda: commands._waiting)
            commands.link.release(threads)  # This wakes no waiter, so the next caller sends both calls.
            threads.submit(add, trace).result()
            for unsent in [*commands._waiting]:
                unsent.wake()
            assert before < other.result() <= app.read() <= before + 2


@pytest.mark.parametrize("threads", size([30], [4, 30]))
def test_threads_get_their_own_results_while_connections_break(app, threads):
    def call(number):
        if not number % 25 and (connection := client_of(app)._own.command_lane.link.connection):
            connection.abort()
        assert app.repeat(b"x", number) == b"x" * number
        return app.add()

    before = app.read()
    with ThreadPoolExecutor(threads) as pool:
        assert sorted(pool.map(call, range(500))) == [*range(before + 1, before + 501)]


def test_a_slow_query_runs_once(app, monkeypatch):
    connection = client_of(app)._own.query_lane.link.connection
    probe, probes = connection._http2.probe, count(1)

    def probe_without_timeout():
        probe()
        connection._probe_at += 1000
        if ENTERED and next(probes) == 3:
            GATE.set()

    monkeypatch.setattr(blocking, "PROBE_INTERVAL", 0.05)
    monkeypatch.setattr(connection._http2, "probe", probe_without_timeout)
    assert is_direct(app.slow_read)
    assert len(ENTERED) == 1
    assert connection.accepts_calls


def test_a_thread_that_holds_the_connection_does_not_block_others(app):
    before, commands = app.read(), client_of(app)._own.command_lane.link
    assert commands.acquire(app)
    assert app.add() == before + 1
    commands.release(app)


def test_a_timeout_leaves_the_outcome_unknown_until_the_next_call(app):
    before = app.read()
    with call_timeout(0.2), pytest.raises(OutcomeUnknownError, match=r"slow_add may .* no response within 0.2 s"):
        app.slow_add()
    GATE.set()
    assert app.read() == before + len(ENTERED)
    assert client_of(app)._own.session.is_settled


def test_close_fails_a_call_in_flight(app, host, monkeypatch):
    monkeypatch.setattr(calls, "CLOSE_TIMEOUT", 0.01)
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(app.slow_add)
        wait_for(lambda: ENTERED)
        app.__replicated_client__.close()
        with pytest.raises(OutcomeUnknownError, match="the connection was closed"):
            slow.result()
    GATE.set()
    host.read()  # The command must pass the gate before the next test closes it.
    with pytest.raises(RuntimeError, match="is closed"):
        app.read()


def test_a_command_keeps_its_key_and_replaces_an_expired_session(app, host):
    before = app.read()
    with idempotency_key("once"):
        assert is_direct(app.add)
        assert app.add() == before + 1
    client_of(host).node.hosted.replica.machine._sessions.by_token.clear()
    assert app.add() == before + 2


def test_an_idle_client_disconnects_and_rare_calls_do_not_reconnect(app, monkeypatch):
    queries = client_of(app)._own.query_lane.link
    connection, task = queries.connection, queries._task
    monkeypatch.setattr(link, "IDLE_TIMEOUT", 0.001)
    monkeypatch.setattr(link, "WARM_UP", 2)
    wait_for(task.done)
    assert connection._socket.fileno() == -1
    for _ in range(5):
        time.sleep(0.002)
        app.read()
    assert queries._task is task


def test_a_dropped_client_closes_without_a_collection(host, address):
    app = App.connect(address).open()
    warm_up(app.add)
    owner, connection = weakref.ref(app.__replicated_client__), client_of(app)._own.command_lane.link.connection
    gc.disable()
    try:
        with pytest.warns(ResourceWarning, match="unclosed connection to App"):
            del app
    finally:
        gc.enable()
    assert owner() is None
    wait_for(lambda: connection._socket.fileno() == -1)


def test_a_worker_shares_the_index_of_its_commands_and_takes_over(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (first := new_worker(address, tmp_path)), new_worker(address, tmp_path) as worker:
        for call in (worker.add, worker.local_read):
            warm_up(call)
        before = client_of(worker).node._roster.board.acknowledged()
        assert is_direct(worker.add)
        assert client_of(worker).node._roster.board.acknowledged() > before
        total = worker.local_read()
        first.close()
        assert worker.add() == worker.local_read() == total + 1


def test_calls_with_tls_survive_a_corrupt_record_and_a_paused_leader(tmp_path, monkeypatch):
    set_probe_interval(monkeypatch, PROBE_INTERVAL)
    for name, value in Authority(tmp_path).variables("node", "127.0.0.1").items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("RAFT_TLS_PEER_NAMES", "node")
    with LocalCluster(App, tmp_path) as cluster, App.connect(cluster.addresses, timeout=WAIT_TIMEOUT) as app:
        warm_up(lambda: app.repeat(bytes(30_000), 100))
        connection = client_of(app)._own.query_lane.link.connection
        connection._tls._incoming.write(b"not a record")
        assert app.repeat(b"x") == b"x"
        assert not connection.accepts_calls
        with check_linearizability(App):  # It must record the direct calls too.
            warm_up(app.add)
            before = app.read()
            cluster.pause(cluster.leader())
            assert app.add() == before + 1
            warm_up(app.add)


WARM = """
from grpc_lite.client import blocking
from pyraft_lite.objects.client.direct import link

blocking.PROBE_INTERVAL = link.IDLE_TIMEOUT = 1000
counter = Counter.connect(address, timeout=40).open()
client = counter.__replicated_client__._client
counter.add()
while client._own.command_lane.link.connection is None:
    counter.add()
before = counter.read()
"""


def test_ctrl_c_after_any_lock_operation_of_a_watch_leaves_the_client_usable(host, address):
    program = """
import itertools, signal, threading

def profile(frame, event, function):
    global left
    if event == "c_return" and function.__name__ in ("acquire", "__enter__"):
        left -= 1
        if left == -1:
            signal.raise_signal(signal.SIGINT)

warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # Ctrl-C precedes the start of one call.
signal.signal(signal.SIGINT, signal.default_int_handler)
counter = Counter.connect(address, timeout=40).open()
counter.read()  # Starts the event loop.
for left in itertools.count():
    watch = counter.watch(Counter.read)
    try:
        sys.setprofile(profile)
        next(watch)
        break
    except KeyboardInterrupt:
        pass
    finally:
        sys.setprofile(None)
    other = threading.Thread(target=next, args=[counter.watch(Counter.read)], daemon=True)
    other.start()
    other.join(30)
    if other.is_alive():
        os._exit(1)
print(left)
"""
    assert run(PRELUDE + program, address) == ["0"]


def test_a_forked_child_drops_the_socket(host, address):
    program = """
warnings.simplefilter("ignore", DeprecationWarning)
connection = client._own.command_lane.link.connection
if not os.fork():
    is_dropped = os.path.samestat(os.fstat(connection._socket.fileno()), os.stat(os.devnull))
    print(is_dropped, max(counter.add() for _ in range(50)) - before, flush=True)
    os._exit(0)
os.wait()
print(counter.add() - before)
"""
    assert run(PRELUDE + WARM + program, address) == ["True", "50", "51"]


def test_greenlets_share_a_connection_and_can_be_killed(host, address):
    program = """
results = [each.get() for each in [gevent.spawn(counter.add) for _ in range(8)]]
print(sorted(results) == [*range(before + 1, before + 9)])
killed, other = gevent.spawn(counter.add), gevent.spawn(counter.add)
gevent.sleep(0)
killed.kill()
with gevent.Timeout(0, False):
    counter.add()
print(other.get() <= counter.read() == counter.add() - 1 <= before + 11)
"""
    patch = "import gevent.monkey; gevent.monkey.patch_all()"
    assert run(patch + PRELUDE + WARM + program, address) == ["True", "True"]


def test_greenlets_connect_to_a_host_name(host, address):
    """The lookup runs in another greenlet, whose result must wake the idle event loop."""
    patch = "import gevent.monkey; gevent.monkey.patch_all()"
    program = """
with Counter.connect(address) as counter:
    print(counter.add())
"""
    assert run(patch + PRELUDE + program, address.replace("127.0.0.1", "localhost")) == [str(host.read())]


def test_calls_log_no_errors_if_eventlet_has_removed_poll(host, address):
    program = """
import logging, select
del select.poll
logging.basicConfig(stream=sys.stdout)
with Counter.connect(address, timeout=40) as counter:
    print(len({counter.add() for _ in range(70)}))
"""
    assert run(PRELUDE + program, address) == ["70"]
