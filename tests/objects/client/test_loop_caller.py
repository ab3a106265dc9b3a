"""An asynchronous worker does its own I/O, and the node's event loop takes over whenever that fails."""

import asyncio
import time
from unittest.mock import patch

import pytest

from pyraft_lite import OutcomeUnknownError, call_timeout
from pyraft_lite.objects.client import calls
from pyraft_lite.objects.client.direct import loop_link
from pyraft_lite.objects.client.sending import GRACE, Sender
from pyraft_lite.objects.client.threads import LoopThread
from pyraft_lite.testing import check_linearizability
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.objects.client.test_direct import (
    ENTERED,
    GATE,
    App,
    client_of,
    eager_links,  # noqa: F401
    new_worker,
    wait_for,
)


@pytest.fixture
def nodes(tmp_path):
    """The open connection of the host, and the closed one of a second worker."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (host := new_worker(address, tmp_path)):
        yield host, new_worker(address, tmp_path)
        GATE.set()


async def is_direct(call):
    with patch.object(LoopThread, "submit", autospec=True, side_effect=LoopThread.submit) as submit:
        await call()
    return not submit.called


async def warm_up(call):
    async with asyncio.timeout(WAIT_TIMEOUT):
        while not await is_direct(call):
            pass


async def start_slow_command(app):
    await warm_up(app.add)
    slow = asyncio.ensure_future(app.slow_add())
    await asyncio.to_thread(wait_for, lambda: ENTERED)
    return slow


async def test_direct_calls_share_their_index_and_survive_a_takeover(nodes):
    host, worker = nodes
    tasks = asyncio.all_tasks()
    async with worker as app:
        with check_linearizability(App):
            await warm_up(app.add)
            board = client_of(app).node._roster.board
            before = board.acknowledged()
            assert await is_direct(app.add)
            assert await is_direct(app.read)
            assert board.acknowledged() > before
            total = await asyncio.to_thread(asyncio.run, app.add())
        host.close()
        assert await app.add() == await app.local_read() == total + 1
    assert asyncio.all_tasks() <= tasks


async def test_commands_keep_their_order_across_both_paths(nodes):
    async with nodes[1] as app:
        await warm_up(app.add)
        totals = await asyncio.gather(*(app.add() for _ in range(1500)))
        assert totals == [*range(totals[0], totals[0] + 1500)]
        assert await is_direct(app.add)


async def test_a_query_settles_a_command_that_has_just_been_cancelled(nodes):
    async with nodes[1] as app:
        slow = await start_slow_command(app)
        slow.cancel()
        GATE.set()
        await app.read()
        session = client_of(app)._own.session
        assert 0 < session.abandoned < session.confirmed


async def test_closing_leaves_the_outcome_of_a_direct_command_unknown(nodes, monkeypatch):
    monkeypatch.setattr(calls, "CLOSE_TIMEOUT", 0.01)
    async with nodes[1] as app:
        slow = await start_slow_command(app)
    with pytest.raises(OutcomeUnknownError):
        await slow


async def test_a_call_survives_an_event_loop_that_is_blocked_beyond_its_timeout(nodes, monkeypatch):
    monkeypatch.setattr(loop_link, "RETRY_TIMEOUT", WAIT_TIMEOUT)
    send = Sender.send

    def send_late(self, request, deadline, *others):
        monkeypatch.setattr(Sender, "send", send)
        time.sleep(3.1 + GRACE)
        return send(self, request, deadline, *others)

    async with nodes[1] as app:
        await warm_up(app.add)
        before = await app.read()
        monkeypatch.setattr(Sender, "send", send_late)
        with call_timeout(3):
            assert await app.add() == before + 1
