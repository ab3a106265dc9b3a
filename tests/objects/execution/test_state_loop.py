"""The event loop of the state thread."""

import asyncio
import socket
import threading
from contextlib import contextmanager
from functools import partial
from random import Random

import pytest

from pyraft_lite.objects.execution.daemon_threads import start_daemon
from pyraft_lite.objects.execution.state_loop import StateLoop
from pyraft_lite.testing.processes import WAIT_TIMEOUT


@contextmanager
def running():
    loop = StateLoop()
    thread = start_daemon("state", loop.run)
    yield loop
    loop.finish()
    thread.join(WAIT_TIMEOUT)
    assert loop.is_closed()


WORK = {
    "callback": lambda loop, done, _: loop.call_soon(done),
    "timer": lambda loop, done, _: loop.call_later(0.001, done),
    "task": lambda loop, done, _: asyncio.create_task(asyncio.to_thread(done)),
    "executor": lambda loop, done, _: loop.run_in_executor(None, int).add_done_callback(lambda _: done()),
    "thread": lambda loop, done, _: threading.Timer(0.01, loop.call_soon_threadsafe, [done]).start(),
    "reader": lambda loop, done, ready: loop.add_reader(ready, done),
    "writer": lambda loop, done, ready: loop.add_writer(ready, done),
}


@pytest.mark.parametrize("name", WORK)
def test_a_dormant_loop_wakes_for_any_work(name):
    done, (ready, other) = threading.Event(), socket.socketpair()
    with ready, other, running() as loop:
        other.send(b"x")
        loop.submit(partial(WORK[name], loop, done.set, ready))
        assert done.wait(WAIT_TIMEOUT)


@pytest.mark.parametrize("seed", range(20))
def test_jobs_run_in_order_whenever_the_loop_wakes(seed):
    random, ran = Random(seed), []
    with running() as loop:
        for number in range(200):
            loop.submit(partial(ran.append, number))
            if random.random() < 0.02:
                random.choice([loop.submit, loop.call_soon_threadsafe])(partial(loop.call_soon, int))
    assert ran == [*range(200)]
