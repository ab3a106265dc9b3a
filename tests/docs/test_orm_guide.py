"""The example and the code of docs/services/orm.md work in a copy of the example's folder."""

import asyncio
import shutil
import subprocess
import sys
from types import SimpleNamespace

import grpc
import pytest
import sqlalchemy as sa
from sqlalchemy.exc import NotSupportedError

from examples.sqlite_orm.devices import Base, Device
from examples.sqlite_orm.registry_pb2 import DeviceId, DeviceName
from pyraft_lite import grpcio_channel
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster
from tests.docs.walk_through import ROOT, blocks

EXAMPLE = ROOT / "examples/sqlite_orm"
BLOCKS = blocks("docs/services/orm.md", "python")
*EXCERPTS, WRAPPER, BUILT_ONCE, TEMPLATE, CHECKED_WRITE, CREATE_ALL, FILTER, BACKUP_TEST, BACKFILL = BLOCKS

NEXT_RELEASE = f"""
import asyncio
from sqlalchemy import select
from devices import Device
from pyraft_lite.sqlite.testing import LocalDatabase
from server import Store, in_session
{BACKUP_TEST}
{BACKFILL}
test_the_revisions_run_on_the_backup()
store = Store()
with LocalDatabase(store) as database:
    database.transaction(in_session, lambda session: session.add_all(Device(name=str(n)) for n in range(2500)))
    asyncio.run(backfill(store))
    print(database.query("SELECT count(label) FROM devices"))
"""

SYNCHRONOUS_SERVER = f"""
import grpc
import server
from server import RegistryServicer, devices, pb, request_id
from sqlalchemy.orm import Session

class SyncRegistry(RegistryServicer):
    def __init__(self, engine):
        self.engine = engine

    def Register(self, request, context):
        with Session(self.engine) as session:
            key = devices.register(session, request.name)
        if request.name == "toaster":
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "no toasters")
        if request.name == "kettle":
            context.set_code(grpc.StatusCode.FAILED_PRECONDITION)
            context.set_details("needs approval")
        return pb.DeviceId(id=key)

    def Find(self, request, context):
        with Session(self.engine) as session:
            key = devices.find(session, request.name)
        if key is None:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such device")
        return pb.DeviceId(id=key)

{WRAPPER}
server.Registry = Registry
server.main()
"""

IMPORTS = """
from __future__ import annotations
import asyncio, copy, grpc
from pathlib import Path
from sqlalchemy import create_engine, select
from sqlalchemy.orm import sessionmaker
from examples.sqlite_orm import registry_pb2 as pb
from pyraft_lite import request_id
from pyraft_lite.sqlite.orm import OrmFSM
"""


@pytest.fixture
def copy(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return shutil.copytree(EXAMPLE, tmp_path / "copy")


def python(directory, *arguments):
    result = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_excerpts_are_in_the_example():
    example = "".join(file.read_text() for file in EXAMPLE.rglob("*.py"))
    assert not [excerpt for excerpt in (*EXCERPTS, FILTER) if excerpt not in example]


def test_a_copy_passes_its_own_tests(copy):
    assert "2 passed" in python(copy, "-m", "pytest")


def test_a_generated_revision_runs_on_a_stamped_file_and_the_backfill_completes(copy):
    python(copy, "devices.py", "printer")
    python(copy, "-m", "alembic", "stamp", "0001")
    shutil.copy(copy / "app.db", copy / "registry.backup")
    models = copy / "devices.py"
    models.write_text(models.read_text().replace("unique=True)", "unique=True)\n    label: Mapped[str | None]"))
    python(copy, "-m", "alembic", "revision", "--autogenerate")
    assert python(copy, "-c", NEXT_RELEASE) == "[(2500,)]\n"


def test_a_synchronous_servicer_writes_reads_and_aborts(copy, tmp_path):
    program = copy / "synchronous.py"
    program.write_text(SYNCHRONOUS_SERVER)
    with LocalCluster(program, tmp_path / "nodes", 1) as cluster, grpcio_channel(cluster.addresses) as channel:

        def call(method, name):
            path = f"/registry.v1.Registry/{method}"
            send = channel.unary_unary(path, DeviceName.SerializeToString, DeviceId.FromString)
            return send(DeviceName(name=name), metadata=[("raft-request-id", name * 3)], timeout=60).id

        assert call("Register", "printer") == call("Register", "printer") == call("Find", "printer") == 1
        with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
            call("Register", "toaster")
        with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
            call("Find", "toaster")
        for _ in range(2):
            with pytest.raises(grpc.RpcError, match=r"(?s)FAILED_PRECONDITION.*needs approval"):
                call("Register", "kettle")
        assert call("Find", "kettle") == 2


async def test_create_all_needs_a_schema_transaction():
    names = {"Base": Base, "OrmFSM": OrmFSM}
    exec(CREATE_ALL, names)
    store = names["Store"]()
    with LocalDatabase(store):
        with pytest.raises(NotSupportedError):
            await store.transaction(lambda db: Base.metadata.create_all(db.engine))
        await store.create_tables()
        assert await store.query("SELECT * FROM devices") == []


class ObservedStore(OrmFSM):
    """Records the compiled form of each statement that SQLAlchemy runs."""

    migrations = ("CREATE TABLE devices (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO devices VALUES (1, 'fax')",)

    def __init__(self):
        super().__init__()
        self.compiled = set()

    def configure(self, db):
        @sa.event.listens_for(db.engine, "before_cursor_execute", named=True)
        def record(context, **_):
            self.compiled.add(context.compiled)


class DataStore:
    def __init__(self, engine):
        self.engine = engine
        self.table = Device.__table__.to_metadata(sa.MetaData())

    def count(self):
        with self.engine.connect() as connection:
            return connection.scalar(sa.select(sa.func.count(self.table.c.id)))


class Context:
    def invocation_metadata(self):
        return [("raft-request-id", "the-same-for-each-retry")]

    async def abort(self, code, details):
        raise grpc.aio.AbortError(code.name)


@pytest.fixture
def store():
    store = ObservedStore()
    with LocalDatabase(store):
        yield store


def load(code, **names):
    names |= {"__file__": __file__, "Device": Device, "RegistryServicer": object}
    exec(IMPORTS + EXCERPTS[0] + code, names)
    return SimpleNamespace(**names)


async def test_a_servicer_for_each_call_reuses_its_compiled_statement(store):
    registry = load(WRAPPER + BUILT_ONCE).Registry(store)
    assert [(await registry.Find(DeviceName(name=name), None)).id for name in ("fax", "a", "b")] == [1, 0, 0]
    assert len(store.compiled) == 1


@pytest.mark.parametrize("method", ["read", "transaction"])
async def test_copies_share_a_compiled_statement_but_new_tables_do_not(store, method):
    page, run = load(TEMPLATE, DataStore=DataStore), getattr(store, method)
    for _ in range(5):
        assert await run(lambda db: page.data_store(db).count()) == 1
    assert len(store.compiled) == 1
    for _ in range(5):
        assert await run(lambda db: DataStore(db.engine).count()) == 1
    assert len(store.compiled) == 6


def load_checked_write(store, concurrent_names):
    """Returns ``translate_name``. During each computation, a different transaction writes the next name."""
    loop, names = asyncio.get_running_loop(), iter(concurrent_names)

    def translate(old):
        if name := next(names, None):
            write = store.transaction(lambda db: db.execute("UPDATE devices SET name = ?", (name,)).rowcount)
            asyncio.run_coroutine_threadsafe(write, loop).result(60)
        return f"le {old}"

    return load(CHECKED_WRITE, translate=translate).translate_name


async def test_a_checked_write_recomputes_after_a_change_and_deduplicates_its_retry(store):
    translate_name = load_checked_write(store, ["scanner"])
    for _ in range(2):
        assert await translate_name(store, 1, Context()) == "le scanner"
        assert await store.query("SELECT name FROM devices") == [("le scanner",)]


async def test_a_checked_write_aborts_if_its_input_keeps_changing(store):
    with pytest.raises(grpc.aio.AbortError, match="ABORTED"):
        await load_checked_write(store, ["a", "b", "c"])(store, 1, Context())
    assert await store.query("SELECT name FROM devices") == [("c",)]
