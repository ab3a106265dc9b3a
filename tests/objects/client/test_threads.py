"""A client belongs to one event loop at a time, also in a forked process."""

import asyncio
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import Any

from pyraft_lite import Replicated, command
from pyraft_lite.objects.client.threads import LoopThread
from pyraft_lite.testing import LocalCluster


@dataclass
class Counter(Replicated):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


def call_from_threads(counter: Counter, results: Any) -> None:
    """Calls a command in a forked process: in turn, and while another thread uses the client."""
    is_busy, is_done = Event(), Event()

    async def add_and_wait() -> int:
        total = await counter.add()
        is_busy.set()
        await asyncio.to_thread(is_done.wait)
        return total + await counter.add()

    results.put(asyncio.run(counter.add()))
    with ThreadPoolExecutor() as threads:
        other = threads.submit(asyncio.run, add_and_wait())
        is_busy.wait()
        try:
            results.put(asyncio.run(counter.add()))
        except RuntimeError as error:
            results.put(str(error))
        is_done.set()
        results.put(other.result())


async def test_a_thread_cannot_take_a_client_from_another_one(tmp_path: Path) -> None:
    fork = multiprocessing.get_context("fork")
    with LocalCluster(Counter, tmp_path, size=1) as cluster:
        async with Counter.connect(cluster.addresses) as counter:
            assert await counter.add() == 1
            results = fork.Queue()
            process = fork.Process(target=call_from_threads, args=(counter, results))
            process.start()
            await asyncio.to_thread(process.join)
            assert results.get() == 2
            assert results.get() == "Counter was connected on a different event loop: connect on this one"
            assert results.get() == 3 + 4


def test_a_thread_that_stops_ends_what_ctrl_c_has_left() -> None:
    begun, ended = Event(), Event()

    async def work() -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            ended.set()

    thread = LoopThread()
    thread.submit(work())
    begun.wait()
    thread.stop()
    assert ended.is_set()
