"""Connections that close while they are opening, or while they have watches."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event

import pytest

from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.hosting.workers.roster import Roster
from pyraft_lite.store import Store
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports


@pytest.fixture
def node(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return Store.node(address, data=tmp_path, peers=[address], timeout=WAIT_TIMEOUT)


async def test_a_node_with_open_watches_closes_quietly(node, caplog):
    async with node as store:
        watches = [store.watch(Store.get, str(key)) for key in range(10)]
        assert [await anext(each) for each in watches] == [None] * 10
    assert not [each.message for each in caplog.records if each.name == "asyncio"]


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_cancelled_start_releases_the_directory(node, monkeypatch, is_late):
    may_start, has_started, enter = Event(), Event(), ObjectClient.__aenter__

    async def enter_later(client):
        assert may_start.wait(WAIT_TIMEOUT)  # Otherwise the task could finish in its first step.
        await enter(client)
        has_started.set()

    monkeypatch.setattr(ObjectClient, "__aenter__", enter_later)
    entering = asyncio.create_task(node.__aenter__())
    await asyncio.sleep(0)
    may_start.set()
    if is_late:
        assert has_started.wait(WAIT_TIMEOUT)  # The node's thread proceeds, but the task does not learn of it.
    entering.cancel()
    with pytest.raises(asyncio.CancelledError):
        await entering
    with closing(Roster(node._client.node._options.directory, "a different node")) as roster:
        assert not roster.has_host()
    async with node:
        assert node._client.node._running_here()


def test_a_first_call_says_that_a_different_thread_has_closed_the_connection(monkeypatch):
    is_resolving = Event()

    async def resolve_slowly(*_):
        is_resolving.set()
        await asyncio.Event().wait()

    monkeypatch.setattr("pyraft_lite.clients.nodes.endpoints_of", resolve_slowly)
    connection = Store.connect(f"localhost:{free_ports(1)[0]}", timeout=WAIT_TIMEOUT)
    with ThreadPoolExecutor() as pool:
        call = pool.submit(connection.open().get, "key")
        assert is_resolving.wait(WAIT_TIMEOUT)
        connection.close()
        with pytest.raises(RuntimeError, match="the connection to Store is closed"):
            call.result()
