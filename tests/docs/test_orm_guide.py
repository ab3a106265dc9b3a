"""The example and the code of docs/services/orm.md work in a copy of the example's folder."""

import shutil
import subprocess
import sys

import grpc
import pytest
from sqlalchemy.exc import NotSupportedError

from examples.sqlite_orm.devices import Base
from examples.sqlite_orm.registry_pb2 import DeviceId, DeviceName
from pyraft_lite import grpcio_channel
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster
from tests.docs.walk_through import ROOT, blocks

EXAMPLE = ROOT / "examples/sqlite_orm"
*EXCERPTS, WRAPPER, CREATE_ALL, FILTER, BACKUP_TEST, BACKFILL = blocks("docs/services/orm.md", "python")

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
from sqlalchemy.orm import sessionmaker

class SyncRegistry(RegistryServicer):
    def __init__(self, engine):
        self.session = sessionmaker(engine)

    def Register(self, request, context):
        with self.session() as session:
            key = devices.register(session, request.name)
        if request.name == "toaster":
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "no toasters")
        if request.name == "kettle":
            context.set_code(grpc.StatusCode.FAILED_PRECONDITION)
            context.set_details("needs approval")
        return pb.DeviceId(id=key)

    def Find(self, request, context):
        with self.session() as session:
            key = devices.find(session, request.name)
        if key is None:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such device")
        return pb.DeviceId(id=key)

{WRAPPER}
server.Registry = Registry
server.main()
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
    store, names = OrmFSM(), {"Base": Base}
    exec(CREATE_ALL, names)
    with LocalDatabase(store):
        with pytest.raises(NotSupportedError):
            await store.transaction(lambda db: Base.metadata.create_all(db.engine))
        await names["create_tables"](store)
        assert await store.query("SELECT * FROM devices") == []
