"""A worker reuses the responses to local queries. Tests edit the host's state in place to tell a reused one."""

import asyncio
import io
import random
from dataclasses import dataclass, field
from functools import partial

import pytest

from pyraft_lite import Replicated, command, query
from pyraft_lite.objects.hosting.workers import recent
from pyraft_lite.objects.hosting.workers.board import Field
from pyraft_lite.store import Store
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.replica.test_busy import wait_for


@dataclass
class Shelf(Replicated):
    books: list[str] = field(default_factory=list)

    @command
    def put(self, book: str) -> None:
        self.books.append(book)

    @query(local=True, cache=True)
    def look(self, padding: str = "") -> list[str]:
        return self.books

    @query(local=True)
    def draw(self) -> float:
        return random.random()


@pytest.fixture
def new_worker(tmp_path, monkeypatch):
    monkeypatch.setattr(recent, "MAX_AGE", 1000)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return partial(Shelf.node, address, data=tmp_path, peers=[address], timeout=WAIT_TIMEOUT)


@pytest.fixture
def host(new_worker):
    with (connection := new_worker()) as shelf:
        shelf.put("a")
        yield connection._client.node


@pytest.fixture
def shelf(host, new_worker):
    with new_worker() as shelf:
        wait_for(lambda: is_reused(host, shelf.look))
        yield shelf


def is_reused(host, look, between=lambda: None):
    before = look()
    between()
    books = host.hosted.replica.machine.state.books
    books.append("unlogged")
    after = look()
    books.pop()
    return after == before


def test_callers_get_their_own_copies_until_any_client_writes(host, shelf):
    for _ in range(3):
        shelf.look("copy").clear()
    assert shelf.look("copy") == ["a"]
    with Shelf.connect(host.address, timeout=WAIT_TIMEOUT) as client:
        client.put("b")
        assert shelf.look("copy") == ["a", "b"]


def test_uncached_large_and_old_responses_are_not_reused(host, shelf, monkeypatch):
    assert len({shelf.draw() for _ in range(5)}) == 5
    assert not is_reused(host, partial(shelf.look, "x" * recent.MAX_BYTES))
    monkeypatch.setattr(recent, "MAX_AGE", 0)
    assert not is_reused(host, partial(shelf.look, "old"))


def test_cache_is_rejected_on_a_linearizable_query():
    with pytest.raises(TypeError, match="cache=True needs local=True"):
        query(cache=True)
    with pytest.raises(TypeError, match="together with the method"):
        query(lambda self: 0, local=True, cache=True)


def test_a_store_caches_its_local_reads(tmp_path, monkeypatch):
    monkeypatch.setattr(recent, "MAX_AGE", 1000)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    new_worker = partial(Store.node, address, data=tmp_path, peers=[address], timeout=WAIT_TIMEOUT)
    with (host := new_worker()), new_worker() as store:
        store.set("flag", True)
        assert all(store.get_local("flag") for _ in range(100))
        assert host._client.node.hosted.replica.machine.runner.calls["get_local"].count < 50


def test_the_number_of_responses_is_bounded(host, shelf, monkeypatch):
    monkeypatch.setattr(recent, "MAX_RESPONSES", 2)
    assert not is_reused(host, shelf.look, lambda: [shelf.look(each) for each in "xyz"])


def test_a_restored_snapshot_invalidates_the_responses(host, shelf):
    machine, snapshot = host.hosted.replica.machine, io.BytesIO()
    machine.snapshot().persist(snapshot)
    snapshot.seek(0)
    assert not is_reused(host, shelf.look, partial(machine.restore, snapshot))


def test_nothing_is_reused_under_a_host_that_does_not_publish(host, shelf):
    host._roster.board[Field.IS_SERVING] = 1
    assert not is_reused(host, shelf.look)


def test_an_asynchronous_worker_reuses_responses_without_starving_its_loop_until_it_closes(host, new_worker):
    async def main():
        async with new_worker() as shelf:
            streaks = []
            for _ in range(10):
                turn = asyncio.Event()
                asyncio.get_running_loop().call_soon(turn.set)
                streaks.append(0)
                while not turn.is_set():
                    assert await shelf.look() == ["a"]
                    streaks[-1] += 1
                    assert streaks[-1] <= recent.QUERIES_PER_TURN
            assert max(streaks) > 1
        with pytest.raises(RuntimeError, match="is closed"):
            await shelf.look()

    asyncio.run(main())


def test_tasks_share_a_query_but_not_its_result_or_its_cancellation(host, new_worker):
    async def main():
        async with new_worker() as shelf:
            await shelf.put("b")
            runs = host.hosted.replica.machine.runner.calls["look"]
            results = await asyncio.gather(*(shelf.look() for _ in range(50)))
            assert (results, len({*map(id, results)})) == ([["a", "b"]] * 50, 50)
            assert runs.count < 10
            first, second = (asyncio.create_task(shelf.look("other")) for _ in range(2))
            await asyncio.sleep(0)
            first.cancel()
            assert await second == ["a", "b"]

    asyncio.run(main())
