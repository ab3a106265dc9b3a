"""New SQL is rejected if a part of it would be skipped. SQL that a cluster has run keeps its effect."""

import pytest

from pyraft_lite import Node, RaftError
from pyraft_lite.core.errors import StorageError
from pyraft_lite.sqlite import CommandFailedError
from pyraft_lite.sqlite.machine import migrations
from pyraft_lite.sqlite.orm import OrmFSM
from pyraft_lite.sqlite.testing import LocalDatabase
from tests.sqlite.stores import Scripts, store_of
from tests.support.timing import until

STOCK = "CREATE TABLE stock (units); INSERT INTO stock VALUES (0), (1);"
COMMENTS = ["DELETE FROM stock -- Sold out.\rWHERE units = 0", "DELETE FROM stock /* Sold out.\nWHERE units = 0"]
SKIPPING = [*COMMENTS, "BEGIN\nDELETE FROM stock; COMMIT", "PRAGMA foreign_keys = OFF\nDELETE FROM stock"]
ADVICE = r"use LF or CRLF|end it with \*/|check its semicolon"


class Stock(OrmFSM):
    migrations = (STOCK,)


@pytest.mark.parametrize("sql", SKIPPING)
def test_a_new_migration_is_rejected(sql):
    with pytest.raises(CommandFailedError, match=ADVICE), LocalDatabase(Scripts(STOCK, sql)):
        pass
    with pytest.raises(StorageError, match=ADVICE), LocalDatabase(Scripts(STOCK + sql)):
        pass


@pytest.mark.parametrize("sql", COMMENTS)
@pytest.mark.parametrize(
    "function",
    [
        lambda db, sql: db.execute(sql),
        lambda db, sql: db.executescript(sql),
        lambda db, sql: db.engine.raw_connection().executescript(sql),
    ],
)
def test_a_transaction_is_rejected(function, sql):
    with LocalDatabase(Stock()) as database:
        with pytest.raises(ValueError, match=ADVICE):
            database.transaction(function, sql)
        assert database.query("SELECT * FROM stock") == [(0,), (1,)]


@pytest.mark.parametrize("sql", COMMENTS)
def test_a_command_replays_as_it_first_ran(sql):
    with LocalDatabase(store_of(lambda db: db.executescript(sql).close(), STOCK)) as database:
        database.submit(b"")
        assert database.query("SELECT * FROM stock") == []


def test_configure_runs_alike_on_every_connection():
    class Configured(Stock):
        def configure(self, db):
            db.executescript("PRAGMA cache_size = 100 /*")
            db.engine.raw_connection().executescript("PRAGMA cache_size = 100 /*")

    with LocalDatabase(Configured()) as database:
        database.transaction(lambda db: db.execute("DELETE FROM stock").rowcount)


@pytest.mark.parametrize("start", ["bootstrap", "peers"])
async def test_a_first_migration_does_not_form_a_cluster(cluster, start):
    cluster.timeout = 0.2
    options = cluster.options("a", **{start: True if start == "bootstrap" else (cluster.addresses["a"],)})
    with pytest.raises(RaftError, match=r"migration 1 cannot create a new database: .* use LF or CRLF"):
        async with Node(options, Scripts(STOCK + COMMENTS[0])) as node:
            await node.run()


async def test_a_new_node_repeats_the_migrations_that_its_cluster_has_run(cluster, monkeypatch):
    scripts = STOCK + COMMENTS[0], "INSERT INTO stock VALUES (2) /* , (3)"
    with monkeypatch.context() as previous_release:
        previous_release.setattr(migrations, "check_script", lambda _: None)
        first = await cluster.form("a", *scripts)
        await until(lambda: first.version == 2)
    new = await cluster.start("b", *scripts, peers=(cluster.addresses["a"], cluster.addresses["b"]))
    await until(lambda: new.version == 2)
    assert await new.query("SELECT * FROM stock", local=True) == [(2,)]
