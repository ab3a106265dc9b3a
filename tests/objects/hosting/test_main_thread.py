"""A program that calls ``serve`` exits in order, whatever its main thread does."""

import asyncio
import atexit
import os
import signal
import sys
import time
from contextlib import suppress

import pytest

from pyraft_lite import Replicated, call_timeout, query
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT

TASKS = []


async def clean_up_slowly():
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(1)
        os.write(2, b"cleaned up\n")


class Sleeper(Replicated):
    @query
    def prepare(self) -> None:
        atexit.register(os.write, 2, b"exit handlers ran\n")
        signal.signal(signal.SIGUSR1, lambda *_: sys.exit(7))

    @query
    def start_task(self) -> None:
        TASKS.append(asyncio.create_task(clean_up_slowly()))

    @query
    def sleep(self, resists: bool) -> None:
        while True:
            with suppress(BaseException if resists else ()):
                time.sleep(1000)


@pytest.fixture
def node(tmp_path):
    with (
        LocalCluster(Sleeper, tmp_path, 1) as cluster,
        Sleeper.connect(cluster.addresses, timeout=WAIT_TIMEOUT) as sleeper,
    ):
        sleeper.prepare()
        yield cluster, sleeper, cluster.nodes["a"].log


@pytest.mark.parametrize(("resists", "code", "text"), [(False, 0, "exit handlers ran"), (True, 1, "Timeout (")])
def test_a_stuck_query_does_not_prevent_the_exit(node, resists, code, text):
    cluster, sleeper, log = node
    while "sleep is slow" not in log.read_text():
        with call_timeout(0.5), pytest.raises(TimeoutError):
            sleeper.sleep(resists)
    assert cluster.stop("a") == code
    assert text in log.read_text()


def test_a_signal_handler_may_exit_and_tasks_then_clean_up(node):
    cluster, sleeper, log = node
    sleeper.start_task()
    cluster.nodes["a"].process.send_signal(signal.SIGUSR1)
    assert cluster.nodes["a"].process.wait(WAIT_TIMEOUT) == 7
    text = log.read_text()  # The node may log between the two lines.
    assert text.index("cleaned up") < text.index("exit handlers ran")
