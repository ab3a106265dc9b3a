"""A single node with a history, and the commands of its operator."""

import json
import shutil
import sqlite3
from contextlib import closing

from click.testing import CliRunner

from pyraft_lite.admin import backup, raftadmin
from pyraft_lite.admin.entrance import Target
from tests.sqlite.stores import run
from tests.support.timing import WAIT_TIMEOUT

INSERT = "INSERT INTO parent (name) VALUES (NULL)"


def count_parents(db):
    return run(db, "SELECT count(*) FROM parent")[0][0]


class Site:
    def __init__(self, cluster):
        self.cluster = cluster
        self.data, self.file, self.result = (cluster.directory / each for each in ("a", "x.backup", "result.db"))

    @property
    def node(self):
        return self.cluster.nodes["a"]

    async def start(self, *migrations, **changes):
        self.store = await self.cluster.form("a", *migrations, peers=(self.cluster.addresses["a"],), **changes)
        await self.node.raft.barrier()
        if self.node.history:
            await self.node.history.flush()

    async def crash(self):
        """Leaves the files as they were while the node ran, without the history that was only in memory."""
        image = shutil.copytree(self.data, self.data.with_name("image"))
        await self.cluster.stop("a")
        shutil.rmtree(self.data)
        image.rename(self.data)

    async def write(self, *statements):
        """Returns the last index after the transaction."""
        await self.store.transaction(run, *statements)
        return self.node.raft.last_index

    async def snapshot(self):
        await self.node.raft.snapshot()
        await self.node.history.flush()

    async def export(self, save=backup.save):
        await save(Target(self.cluster.addresses["a"], None, WAIT_TIMEOUT), self.file, history=True)

    def admin(self, *arguments):
        return CliRunner().invoke(raftadmin.main, [*map(str, (self.file, *arguments))], catch_exceptions=False)

    def log(self, *flags):
        outcome = self.admin("log", "--output=json", *flags)
        assert outcome.exit_code == 0, outcome.output
        return [json.loads(line) for line in outcome.output.splitlines() if line.startswith("{")]

    def replay(self, *flags, read=count_parents, says="verified: "):
        """Returns ``read(db)`` for the result, and deletes it."""
        outcome = self.admin("replay", *flags, self.result)
        assert outcome.exit_code == 0, outcome.output
        assert says in outcome.output
        with closing(sqlite3.connect(self.result)) as db:
            content = read(db)
        self.result.unlink()
        return content

    def replay_error(self, *flags):
        outcome = self.admin("replay", *flags, self.result)
        assert outcome.exit_code == 1, outcome.output
        assert not self.result.exists()
        return outcome.output
