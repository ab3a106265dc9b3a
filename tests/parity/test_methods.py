"""Runs the table of ``methods.py`` on a bare ``grpc.aio`` server, on both engines, and in ``LocalDatabase``."""

import asyncio
import sqlite3
import threading
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

from grpc_lite.server import call as server_call
from grpc_lite.server.engines import ENGINES
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.parity.methods import CASES, OK, USER, reserve
from tests.parity.servers import NAME, Stub, call, plain_server, register, request_for, two_nodes
from tests.support.timing import WAIT_TIMEOUT, growing_timeouts, until

DOCS = Path(__file__).parents[2] / "docs"
MANUAL = "".join(page.read_text() for page in (*DOCS.glob("services/*.md"), *DOCS.glob("reference/*.md")))
MANUAL += f"{SqliteFSM.configure.__doc__}{LocalDatabase.__doc__}"  # The API reference shows them.
NODES = [f"{engine} {role}" for engine in ENGINES for role in ("leader", "follower")]


class Store(SqliteFSM):
    migrations = ("CREATE TABLE notes (text)",)

    def configure(self, db):
        db.create_function("user", 0, USER.get)

    def execute(self, db, entry):
        return USER.get().encode()


class PlainStore:
    """The same database without the library, as an application would run it on threads."""

    def __init__(self, db):
        self._db, self._lock = db, threading.Lock()
        Store().configure(db)
        db.execute(Store.migrations[0])

    async def transaction(self, function, *args):
        def run():
            with self._lock, self._db:
                return function(self._db, *args)

        return await asyncio.to_thread(run)

    read = transaction

    async def query(self, sql):
        return await self.read(lambda db: db.execute(sql).fetchall())

    async def submit(self, command):
        return await self.transaction(Store().execute, command)


class Servicer:
    def __init__(self, store, place):
        self._store, self._place = store, place

    async def Call(self, request, context):
        await self._store.query("SELECT 1")  # A follower forwards the call.
        self._place.running += 1
        try:
            await self._place.method(self._store, context)
        finally:
            self._place.running -= 1
        return request

    async def List(self, request, context):
        yield await self.Call(request, context)


class LocalContext:
    status = OK

    def abort(self, code, details, trailers=()):
        if self.status == OK:
            self.status = code, details
        raise grpc.aio.AbortError


@pytest.fixture
async def place(request, tmp_path):
    kind, _, role = request.param.partition(" ")
    place = SimpleNamespace(kind=kind, running=0, store=Store())
    async with AsyncExitStack() as stack:
        if kind == "local":
            stack.enter_context(LocalDatabase(place.store))
        elif kind == "oracle":
            db = stack.enter_context(closing(sqlite3.connect(":memory:", check_same_thread=False)))
            place.store = PlainStore(db)
            place.address = await stack.enter_async_context(plain_server(Servicer(place.store, place)))
        else:
            stores = {"a": place.store, "b": Store()}

            def add(node):
                node.add_service(NAME, Servicer(stores[node.raft.id], place), register, forward=Stub)

            nodes = two_nodes(tmp_path, add, grpc_engine=kind, new_fsm=partial(next, iter(stores.values())))
            cluster = await stack.enter_async_context(nodes)
            place.address, place.leader = getattr(cluster, role), cluster.nodes[0]
        yield place


async def take_notes(place):
    await until(lambda: not place.running)
    rows = await place.store.query("SELECT text FROM notes ORDER BY rowid")
    await place.store.transaction(lambda db: db.execute("DELETE FROM notes").rowcount)
    return [text for (text,) in rows]


async def status_of(place, rpc):
    if place.kind != "local":
        return (await call(place.address, rpc))["status"]
    context = LocalContext()
    with suppress(grpc.aio.AbortError):
        await asyncio.create_task(place.method(place.store, context))
    return context.status


async def leave_after_the_reservation(place, rpc, event):
    for timeout in growing_timeouts(0.5):
        with grpc.insecure_channel(place.address) as channel:
            function = Stub(channel).Call.future if rpc == "Call" else Stub(channel).List
            started = function(request_for(rpc, ""), timeout=timeout if event == "deadline" else WAIT_TIMEOUT)
            while not (started.done() or await place.store.query("SELECT * FROM notes")):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            if event == "cancel":
                started.cancel()
            if event == "deadline":
                await until(started.done)
        if ("reserved",) in await place.store.query("SELECT * FROM notes"):
            return
        await take_notes(place)


IGNORES_ABORTS = pytest.mark.filterwarnings("ignore:coroutine .*abort.* was never awaited")


@pytest.mark.parametrize("place", [pytest.param("oracle", marks=IGNORES_ABORTS), "local", *NODES], indirect=True)
async def test_methods_differ_only_as_the_manual_says(place):
    for name, case in CASES.items():
        status, notes, sentence = case.differences.get(place.kind, (case.status, case.notes, ""))
        assert sentence in MANUAL
        place.method = case.method
        for rpc in "Call", "List":
            assert (await status_of(place, rpc), await take_notes(place)) == (status, notes), (name, rpc)


@pytest.mark.parametrize("place", ["oracle", *NODES], indirect=True)
async def test_a_cancelled_method_finishes_its_cleanup(place, monkeypatch):
    monkeypatch.setattr(server_call, "CLEANUP_TIME", WAIT_TIMEOUT)
    place.method = reserve
    for event in "deadline", "cancel", "disconnect":
        for rpc in "Call", "List":
            await leave_after_the_reservation(place, rpc, event)
            assert await take_notes(place) == ["reserved", "released"], (event, rpc)


@pytest.mark.parametrize("place", ["asyncio leader"], indirect=True)
async def test_a_hanging_cleanup_is_cancelled_after_its_time_or_by_a_stop(place, monkeypatch):
    assert "It is cancelled again, until it exits." in MANUAL
    place.method = partial(reserve, cleanup_time=3600)
    monkeypatch.setattr(server_call, "CLEANUP_TIME", 0.3)
    await leave_after_the_reservation(place, "Call", "deadline")
    assert await take_notes(place) == ["reserved"]

    monkeypatch.setattr(server_call, "CLEANUP_TIME", 3600)
    await leave_after_the_reservation(place, "Call", "deadline")
    assert place.running
    place.leader.stop()
    await until(lambda: not place.running)
