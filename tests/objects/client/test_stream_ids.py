"""Clients of a class replace a connection that has run out of stream ids, without failing or doubling a call."""

import asyncio

import pytest

from grpc_lite.client import blocking
from pyraft_lite import call_timeout
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.objects.client.test_direct import (  # noqa: F401
    App,
    address,
    client_of,
    eager_links,
    host,
    new_worker,
    warm_up,
)
from tests.support.stream_ids import exhausted, limit_stream_ids

STREAMS = 12
"""Enough for some calls beside the streams with which a client follows the leader."""


@pytest.fixture(params=["client", "worker"])
def unopened(request, host, address, tmp_path_factory):  # noqa: F811
    host.read()  # Waits for the first election.
    if request.param == "client":
        return App.connect(address, timeout=WAIT_TIMEOUT)
    return new_worker(address, tmp_path_factory.getbasetemp() / "nodecurrent")


async def test_calls_on_an_event_loop_run_once(unopened, monkeypatch):
    connections = limit_stream_ids(monkeypatch, STREAMS)
    async with unopened as app:
        total = await app.add()
        while exhausted(connections) < 6:
            assert await asyncio.gather(app.add(), app.add()) == [total + 1, total + 2]
            total += 2
            assert await app.read() == await app.local_read() == total


@pytest.mark.parametrize("series", [0, 1, blocking.MAX_SERIES])
def test_blocking_calls_run_once(unopened, monkeypatch, series):
    monkeypatch.setattr(blocking, "MAX_SERIES", series)
    with unopened as app:
        link = client_of(app)._own.command_lane.link
        for _ in range(3):
            warm_up(app.add)
            used = link.connection
            used._http2._next = 2**31 - 7
            total = app.read()
            for seconds in range(5):  # A different timeout needs a different series.
                with call_timeout(WAIT_TIMEOUT + seconds + 1):
                    assert app.add() == total + 1
                total += 1
                assert app.read() == app.local_read() == total
            assert not used.accepts_calls


def test_blocking_calls_outlive_the_connection_of_the_event_loop(unopened, monkeypatch):
    monkeypatch.setattr(blocking, "MAX_SERIES", 0)
    connections = limit_stream_ids(monkeypatch, STREAMS)
    with unopened as app:
        total = app.add()
        while exhausted(connections) < 12:
            total += 1
            assert app.add() == app.read() == app.local_read() == total
