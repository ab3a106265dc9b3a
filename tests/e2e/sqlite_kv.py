"""Calls, inspects, restarts and restores a cluster of the service in examples/sqlite_kv."""

import sqlite3
import uuid
from contextlib import closing, contextmanager
from pathlib import Path

import grpc

from examples.sqlite_kv import kv_pb2 as pb
from pyraft_lite import CallError
from pyraft_lite.testing import LocalCluster
from tests.support.programs import run_program

EXAMPLE = Path(pb.__file__).parent
SERVER = EXAMPLE / "server.py"
FLAGS = ["--token", "secret", "--trailing_logs", "1"]


async def call(channel, method, request):
    """Returns the serialized response. Retries under one id, as a client must if it needs the outcome."""
    metadata = {"authorization": "Bearer secret", "raft-request-id": str(uuid.uuid4())}
    while True:
        try:
            return await channel.unary_unary(f"/kv.v1.KeyValue/{method}")(
                request.SerializeToString(), metadata=metadata
            )
        except CallError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                raise


def stored_items(cluster, name):
    # Read-only, so that the node itself must recover the WAL.
    with closing(sqlite3.connect(f"file:{cluster.directory / name}/disk-fsm/state.db?mode=ro", uri=True)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return dict(db.execute("SELECT key, value FROM items"))


def restart(cluster, *names):
    for name in names:
        cluster.kill(name)
    for name in names:
        cluster.launch(name)
    for name in names:
        cluster.wait_until_serving(name)


@contextmanager
def restored(directory, backup):
    directory.mkdir()
    cluster = LocalCluster(SERVER, directory, flags=FLAGS)
    try:
        for name in cluster.nodes:
            cluster.launch(name, "--peers", cluster.addresses, "--restore", str(backup))
        cluster.wait_for(lambda: admin(cluster.addresses, "verify").returncode == 0, "the nodes are equal")
        yield cluster
    finally:
        cluster.__exit__()


def admin(target, *arguments):
    return run_program("raftadmin", target, *map(str, arguments))
