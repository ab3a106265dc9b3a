"""A read fails rather than answer with the wrong rows."""

import pytest

from pyraft_lite import NotLeaderError
from pyraft_lite.pb.private.raft_sql_pb2 import SqlReadRequest
from pyraft_lite.pb.private.raft_sql_pb2_grpc import RaftSqlStub
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.parity.servers import call
from tests.sqlite.cluster.test_fitness import INSERT, run_round
from tests.sqlite.stores import run
from tests.support.timing import until

COUNT = "SELECT count(*) FROM parent"


@pytest.mark.parametrize("kind", [SqliteFSM, OrmFSM])
@pytest.mark.parametrize("argument", ["ada", "", 0, 1, None])
async def test_an_argument_is_not_taken_for_local(kind, argument):
    store = kind()
    with LocalDatabase(store) as database:
        with pytest.raises(TypeError, match="must be a bool"):
            await store.read(lambda db, name="everybody": name, argument)
        with pytest.raises(TypeError, match="must be a bool"):
            await store.query("SELECT 1", (), argument)
        with pytest.raises(TypeError):
            database.read(lambda db, name="everybody": name, argument)
        assert await store.read(lambda db, name="everybody": name, True) == "everybody"


async def test_a_minority_replica_forwards_reads_until_it_is_equal(cluster):
    await cluster.form("abc")
    await run_round(cluster)
    store, node, counts = cluster.stores["c"], cluster.nodes["c"], []
    cluster.edit("c", INSERT)
    await run_round(cluster)
    await until(lambda: node.raft.guard.is_in_minority)
    with pytest.raises(NotLeaderError, match="Diverged service"):
        await store.read(lambda db: run(db, COUNT), local=True)

    async def count(store, _):
        counts.extend(await store.query(COUNT, local=True))

    cluster.method = count
    await call(cluster.addresses["c"])
    assert counts == [(0,)]
    inspected = await RaftSqlStub(node.channel(cluster.addresses["c"])).Read(SqlReadRequest(sql=COUNT, stale=True))
    assert inspected.node_id == "c"

    cluster.edit("c", "DELETE FROM parent")
    await run_round(cluster)
    await until(lambda: not node.raft.guard.is_in_minority)
    assert await store.query(COUNT, local=True) == [(0,)]
