"""A watch stops when it is closed, or when its connection is."""

import asyncio
import gc
import inspect
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from queue import Queue
from threading import Thread

import pytest

from examples.classes.counter import Counter
from pyraft_lite.objects.connection import Connection
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with LocalCluster(Counter, tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster.nodes["a"].address


@pytest.fixture(params=["connect", "node", "in_memory"])
def connection(request: pytest.FixtureRequest, address: str, tmp_path: Path) -> Connection[Counter]:
    if request.param == "node":
        return Counter.node(f"127.0.0.1:{free_ports(1)[0]}", data=tmp_path, bootstrap=True)
    return Counter.connect(address) if request.param == "connect" else Counter.in_memory()


def follow(results: Iterator[int]) -> Callable[[], object]:
    """Iterates on a thread. Returns a function that waits for the next result, an exception, or "stopped"."""
    seen: Queue[object] = Queue()

    def run() -> None:
        try:
            for result in results:
                seen.put(result)
            seen.put("stopped")
        except BaseException as error:
            seen.put(error)

    Thread(target=run, daemon=True).start()
    return lambda: seen.get(timeout=WAIT_TIMEOUT)


def test_any_thread_closes_a_watch(connection: Connection[Counter]) -> None:
    with connection as counter, closing(counter.watch(Counter.read)) as other:
        results = counter.watch(Counter.read)
        seen = follow(results)
        assert seen() == next(other)
        results.close()
        results.close()
        assert seen() == "stopped"
        assert list(results) == []
    assert list(other) == []


def test_closing_a_watch_leaves_the_others_running(address: str) -> None:
    with Counter.connect(address) as counter:
        first, second = counter.watch(Counter.read), counter.watch(Counter.read)
        seen = follow(first)
        assert seen() == next(second)
        first.close()
        assert seen() == "stopped"
        assert counter.add() == next(second)


def test_a_watch_stops_with_its_connection(connection: Connection[Counter]) -> None:
    with connection as counter:
        waiting, idle, unused = (counter.watch(Counter.read) for _ in range(3))
        seen = follow(waiting)
        assert seen() == next(idle)
    assert seen() == "stopped"
    assert list(idle) == list(unused) == []


def test_a_watch_is_closed_before_its_first_result() -> None:
    with Counter.connect(f"127.0.0.1:{free_ports(1)[0]}", timeout=10 * WAIT_TIMEOUT) as counter:
        unused, waiting = counter.watch(Counter.read), counter.watch(Counter.read)
        unused.close()
        assert list(unused) == []
        seen = follow(waiting)
        waiting.close()
        assert seen() == "stopped"


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_closed_or_dropped_watch_releases_its_stream(is_closed: bool, address: str) -> None:
    with Counter.connect(address) as counter:
        results = counter.watch(Counter.read)
        next(results)
        (stream,) = counter.__replicated_client__._client._own.watches._streams.values()
        if is_closed:
            results.close()
        else:
            del results
        assert counter.__replicated_client__._thread.run(asyncio.wait([stream._reading], timeout=WAIT_TIMEOUT))[0]


def test_a_new_watch_of_a_closed_connection_raises() -> None:
    with Counter.in_memory() as counter:
        pass
    with pytest.raises(RuntimeError, match="the connection to Counter is closed"):
        next(counter.watch(Counter.read))


async def test_an_awaited_watch_raises_when_its_connection_is_closed(connection: Connection[Counter]) -> None:
    async with connection as counter:
        results = counter.watch(Counter.read)
        await anext(results)
        waiting = asyncio.ensure_future(anext(results))
        await asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="the connection to Counter is closed"):
        await asyncio.wait_for(waiting, WAIT_TIMEOUT)


async def test_a_watch_survives_a_timeout(connection):
    async with connection as counter:
        results = counter.watch(Counter.read)
        assert inspect.isasyncgen(results), "Quart streams only such a response"
        first = await anext(results)
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(results), 0.05)
        await counter.add(1)
        assert await asyncio.wait_for(anext(results), WAIT_TIMEOUT) == first + 1
        await results.aclose()
        assert await anext(results, "closed") == "closed"


async def test_a_loop_gets_the_result_for_which_its_body_gave_up_waiting(connection):
    async with connection as counter:
        results = counter.watch(Counter.read)
        seen = []
        async with asyncio.timeout(WAIT_TIMEOUT):
            async for count in results:
                seen.append(count)
                if len(seen) == 3:
                    break
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(results), 0.05)
                await counter.add(1)
        assert seen == [seen[0], seen[0] + 1, seen[0] + 2]


@pytest.mark.parametrize("how", ["close", "drop", "cancel"])
async def test_a_watch_that_waits_releases_its_stream(how, address):
    async with Counter.connect(address) as counter:
        watches = [counter.watch(Counter.read)]
        await anext(watches[0])
        (stream,) = counter.__replicated_client__._own.watches._streams.values()

        async def consume():
            async for _ in watches[0]:
                pass

        if how == "cancel":
            task = asyncio.create_task(consume())  # It stays referenced, with its traceback.
            await asyncio.sleep(0)
            task.cancel()
        else:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watches[0]), 0.05)
            await watches[0].aclose() if how == "close" else watches.clear()
            gc.collect()
        assert (await asyncio.wait([stream._reading], timeout=WAIT_TIMEOUT))[0]
