"""The latest results of queries, for many watchers."""

import asyncio
import os
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from pyraft_lite.locks import Locks
from pyraft_lite.testing import LocalCluster


async def wait_for(counter: Counter, value: int) -> list[int]:
    """Returns all results until the counter has this value."""
    seen = []
    async for result in counter.watch(Counter.read):
        seen.append(result)
        if result == value:
            return seen
    raise AssertionError("a watch ended")


async def test_a_thousand_watchers_share_the_connections_and_outlive_a_leader(tmp_path: Path) -> None:
    with LocalCluster(Counter, tmp_path) as cluster:
        async with Counter.connect(cluster.addresses) as counter:
            await counter.add()
            earlier = len(os.listdir("/dev/fd"))  # Other tests keep ports for themselves.
            watchers = [asyncio.create_task(wait_for(counter, 21)) for _ in range(1000)]
            await wait_for(counter, 1)
            assert len(os.listdir("/dev/fd")) < earlier + 20
            for number in range(20):
                if number == 10:
                    cluster.kill(cluster.leader())
                await counter.add()
            for seen in await asyncio.gather(*watchers):
                assert seen == sorted({*seen})


async def test_watches_of_many_queries_share_the_connections(tmp_path: Path) -> None:
    before = len(os.listdir("/dev/fd"))
    with LocalCluster(Locks, tmp_path, size=1) as cluster:
        async with Locks.connect(cluster.addresses) as locks, AsyncExitStack() as stack:
            watches = [await stack.enter_async_context(aclosing(locks.watch(Locks.holder, f"{n}"))) for n in range(300)]
            assert await asyncio.gather(*map(anext, watches)) == [None] * 300
            assert len(os.listdir("/dev/fd")) < before + 50
            token = await locks.acquire("299")
            assert await anext(watches[299]) == token


async def test_a_watch_that_no_node_answers_fails_for_all_its_watchers() -> None:
    async with Counter.connect("127.0.0.1:1", timeout=0.2) as counter:
        for _ in range(2):
            watchers = [asyncio.create_task(wait_for(counter, 1)) for _ in range(3)]
            for watcher in watchers:
                with pytest.raises(TimeoutError, match=r"no node answered within 0\.2 s"):
                    await watcher


async def test_the_last_watcher_that_leaves_ends_the_stream(tmp_path: Path) -> None:
    tasks = asyncio.all_tasks()
    async with Counter.connect("127.0.0.1:1") as counter:
        connected = asyncio.all_tasks()
        watchers = [asyncio.create_task(wait_for(counter, 1)) for _ in range(3)]
        await asyncio.sleep(0)
        for watcher in watchers:
            watcher.cancel()
            with suppress(asyncio.CancelledError):
                await watcher
        assert asyncio.all_tasks() <= connected
    assert asyncio.all_tasks() == tasks


@pytest.mark.virtual_time
async def test_what_waits_ends_with_the_connection() -> None:
    async with Counter.connect("127.0.0.1:1") as counter:
        watching, calling = asyncio.create_task(wait_for(counter, 1)), asyncio.create_task(counter.add())
        await asyncio.sleep(0.01)  # Virtual time, in which both start to wait.
    async with asyncio.timeout(5):
        with pytest.raises(RuntimeError, match="the connection to Counter is closed"):
            await watching
        with pytest.raises(TimeoutError, match="the connection was closed"):
            await calling
