"""A ``--restore`` that has failed can be repeated, and deletes only what it has created."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from pyraft_lite import Config, Node, NodeOptions, State
from pyraft_lite.admin.backup import save
from pyraft_lite.admin.entrance import Target
from pyraft_lite.core import formation
from pyraft_lite.core.errors import StorageError
from pyraft_lite.testing.processes import free_ports
from tests.support.lmdb_fsm import LmdbFSM
from tests.support.timing import WAIT_TIMEOUT, until


@pytest.fixture(autouse=True)
def no_wait_before_bootstrap(monkeypatch):
    monkeypatch.setattr(formation, "QUIET_ELECTION_TIMEOUTS", 0)


@asynccontextmanager
async def running(directory, fsm, **options):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = Config(local_id="a", local_address=address)
    options = NodeOptions(raft=config, directory=directory, listen=address, owns_process=False, **options)
    async with Node(options, fsm) as node:
        task = asyncio.create_task(node.run())
        await until(lambda: node.raft.state is State.LEADER or task.done())
        yield node.raft
        node.stop()
        await task


@pytest.mark.parametrize("failure", ["before the change", "in place", "after the change", "outside the directory"])
async def test_a_failed_restore_is_repeated(tmp_path, failure):
    class Database(LmdbFSM):
        def open(self, directory):
            with (directory / "notes").open("a") as notes:
                notes.write(".")
            return super().open(tmp_path if failure == "outside the directory" else directory / "db")

    class Failing(Database):
        def restore(self, source, mark):
            if failure == "in place":
                self.apply_batch([], mark)
            elif failure != "before the change":
                super().restore(source, mark)
            raise OSError("the disk has failed")

    backup, directory = tmp_path / "backup", tmp_path / "new"
    async with running(tmp_path / "old", LmdbFSM(), bootstrap=True) as raft:
        await raft.apply(b"k=saved")
        await save(Target(raft.me.address, None, WAIT_TIMEOUT), backup)
    notes = directory / "disk-fsm/notes"
    notes.parent.mkdir(parents=True)
    notes.write_text("of the operator")

    for _ in range(1 if failure == "outside the directory" else 2):
        with pytest.raises(StorageError, match="the disk has failed"):
            async with running(directory, Failing(), restore=backup):
                pass
    assert any(directory.glob("snapshots/*")) == (failure == "outside the directory")
    async with running(directory, fsm := Database(), restore=backup):
        assert fsm.get() == b"saved"
    assert notes.read_text().startswith("of the operator")
