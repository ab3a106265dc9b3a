"""The code of docs/services/http.md is the example's, and its four traps exist."""

import asyncio
import shutil
import subprocess
import sys
import threading

import pytest
from fastapi import HTTPException
from sqlalchemy.exc import ProgrammingError
from sqlalchemy.orm import Session

from examples.sqlite_http import accounts
from pyraft_lite import Config, Node, NodeOptions, State
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing.processes import WAIT_TIMEOUT, begin_cluster, free_ports
from tests.docs.walk_through import ROOT, blocks

EXAMPLE = ROOT / "examples/sqlite_http"
FAILURES = "SELECT failures FROM accounts"


def in_session(db, function, *args):
    with db.session() as session:
        return function(session, *args)


@pytest.fixture
def database():
    with LocalDatabase(OrmFSM()) as database:
        database.transaction(lambda db: accounts.Base.metadata.create_all(db.engine), schema=True)
        database.transaction(in_session, accounts.create, "ada", b"salt", b"digest")
        yield database


def test_the_excerpts_are_in_the_example():
    example = (EXAMPLE / "server.py").read_text()
    # tests/e2e/test_sqlite_http.py runs the recipe for Flask.
    excerpts = [block for block in blocks("docs/services/http.md", "python") if "import flask" not in block]
    assert not [excerpt for excerpt in excerpts if excerpt not in example]


def test_a_copy_passes_its_own_tests(tmp_path):
    subprocess.run([sys.executable, "-m", "pytest"], cwd=shutil.copytree(EXAMPLE, tmp_path / "copy"), check=True)


def test_a_session_fails_outside_its_function(database):
    session = database.transaction(lambda db: Session(db.engine))
    with pytest.raises(ProgrammingError):
        accounts.find(session, "ada")


def test_changes_to_a_detached_object_vanish(database):
    account = database.read(lambda db: in_session(db, accounts.find, "ada"))
    database.transaction(in_session, lambda session: setattr(account, "failures", 1))
    assert database.query(FAILURES) == [(0,)]
    database.transaction(in_session, accounts.log_in, account.id, b"wrong")
    assert database.query(FAILURES) == [(1,)]


def test_an_http_exception_undoes_a_commit(database):
    def reject(session):
        accounts.log_in(session, 1, b"wrong")
        session.commit()
        raise HTTPException(401)

    with pytest.raises(HTTPException):
        database.transaction(in_session, reject)
    assert database.query(FAILURES) == [(0,)]


async def test_a_slow_transaction_blocks_other_writes(tmp_path):
    started, finish = threading.Event(), threading.Event()

    def hash_slowly(db):
        started.set()
        finish.wait(WAIT_TIMEOUT)

    address = f"127.0.0.1:{free_ports(1)[0]}"
    begin_cluster(tmp_path, "a", address)
    config = Config(local_id="a", local_address=address)
    store = OrmFSM()
    async with Node(NodeOptions(raft=config, listen=address, directory=tmp_path, owns_process=False), store) as node:
        running = asyncio.create_task(node.run())
        while node.raft.state is not State.LEADER:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        slow = asyncio.create_task(store.transaction(hash_slowly))
        assert await asyncio.to_thread(started.wait, WAIT_TIMEOUT)
        asyncio.get_running_loop().call_later(0.05, finish.set)
        assert await store.transaction(lambda db: finish.is_set())
        await slow
        node.stop()
        await running
