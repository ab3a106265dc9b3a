"""No check, export, replay or error lets an operator mistake a part of the data for all of it."""

import os
import shutil
import tarfile
from pathlib import Path

import pytest

from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.sqlite import CommandFailedError
from tests.sqlite.recovery.sites import INSERT
from tests.sqlite.stores import Scripts
from tests.support.timing import until


class NeedsVariable(Scripts):
    def execute(self, db, entry):
        db.execute("INSERT INTO parent (name) VALUES (?)", (os.environ[entry.data.decode()],))


@pytest.fixture
async def stopped(site):
    """Its snapshot has one of its two rows."""
    await site.start()
    await site.write(INSERT)
    await site.snapshot()
    await site.write(INSERT)
    await site.cluster.stop("a")
    return site


async def test_a_corrupt_log_points_to_the_database_with_all_rows(stopped):
    os.truncate(stopped.data / "journal", 0)
    with pytest.raises(DamagedError, match=r"check whether its disk-fsm/state\.db has your latest rows"):
        await stopped.start()
    saved = stopped.data.rename(stopped.data.with_name("saved"))
    await stopped.start(restore=saved / "disk-fsm/state.db")
    assert await stopped.store.query("SELECT count(*) FROM parent") == [(2,)]


async def test_an_archive_of_a_node_restores_with_a_warning(stopped, caplog):
    with tarfile.open(stopped.file, "w") as archive:
        archive.add(stopped.data, "a")
    shutil.rmtree(stopped.data)
    outcome = stopped.admin("check")
    await stopped.start(restore=stopped.file)
    assert outcome.exit_code == 0
    for text in outcome.output, caplog.text:
        assert "without later writes; to keep those, extract this data directory" in text


def test_check_of_a_corrupt_log_names_it_and_points_to_the_database(stopped):
    os.truncate(stopped.data / "journal", 0)
    stopped.file = stopped.data
    outcome = stopped.admin("check")
    assert outcome.exit_code == 1
    assert f"{stopped.data}/journal" in outcome.output
    assert "check whether its disk-fsm/state.db has your latest rows" in outcome.output


async def test_an_archive_of_a_node_without_a_snapshot_is_not_called_corrupt(stopped):
    shutil.rmtree(stopped.data / "snapshots")
    with tarfile.open(stopped.file, "w") as archive:
        archive.add(stopped.data, "a")
    shutil.rmtree(stopped.data)
    advice = "has a data directory, but no usable snapshot: extract this data directory"
    assert advice in stopped.admin("check").output
    with pytest.raises(StorageError, match=advice):
        await stopped.start(restore=stopped.file)


def test_check_reports_a_missing_snapshot(stopped):
    shutil.rmtree(stopped.data / "snapshots")
    stopped.file = stopped.data
    outcome = stopped.admin("check")
    assert (outcome.exit_code, "intact" in outcome.output) == (1, False)
    assert "lacks the snapshot with the entries before" in outcome.output


async def test_a_replay_warns_only_of_commands_that_had_succeeded(site, cluster, monkeypatch):
    cluster.new_store = NeedsVariable
    monkeypatch.setenv("SHOP_NAME", "shop")
    await site.start()
    await site.store.submit(b"SHOP_NAME")
    with pytest.raises(CommandFailedError):
        await site.store.submit(b"NEVER_SET")
    index = site.node.raft.last_index
    await site.store.transaction(
        lambda db: db.executescript("DROP TABLE child; DROP TABLE parent").rowcount, schema=True
    )
    await site.export()
    monkeypatch.delenv("SHOP_NAME")
    outcome = site.admin("replay", f"--until={index}", f"--store={__name__}:NeedsVariable", site.result)
    assert outcome.exit_code == 0, outcome.output
    assert "KeyError was raised by 1 of the replayed commands" in outcome.output.partition("verified: ")[2]


@pytest.mark.parametrize("budgets", [(1.1, 1.1), (2.5, 0)], ids=["outgrown", "a volume that fills"])
async def test_the_history_resumes_once_its_space_returns(site, monkeypatch, budgets):
    """The budgets are multiples of the snapshot's size, and leave no room for the entries after it."""
    await site.start(history=0)
    await site.write(INSERT)
    await site.node.raft.snapshot()
    await site.cluster.stop("a")
    await site.start()
    await site.write("INSERT INTO parent (name) VALUES ('" + os.urandom(100_000).hex() + "')")
    history = site.node.history
    await history.flush()
    with monkeypatch.context() as patch:
        for budget in budgets:
            patch.setattr(history, "_budget", lambda _, snapshot, budget=budget: budget * snapshot.size)
            await history.flush()
            assert history.reach is None
    await history.flush()
    await site.export()
    assert len(site.log()) == 1


async def test_a_folder_that_the_node_cannot_enter_does_not_stop_the_history(site, monkeypatch):
    def deny(path, stat=Path.stat, **options):  # Root could enter it whatever its mode.
        if path.parent.name == "lost+found":
            raise PermissionError
        return stat(path, **options)

    (site.data / "snapshots/lost+found").mkdir(parents=True)
    monkeypatch.setattr(Path, "stat", deny)
    await site.start()
    await site.write(INSERT)
    await site.export()
    assert len(site.log()) == 1


async def test_a_follower_exports_no_history_that_a_snapshot_has_just_replaced(site, cluster):
    await site.start()
    await site.write(INSERT)
    await site.snapshot()
    await cluster.start("b")
    history = cluster.nodes["b"].history
    await history.flush()  # An empty node's history seems to reach back to the start.
    await site.node.raft.add_nonvoter("b", cluster.addresses["b"])
    await until(lambda: cluster.nodes["b"].raft.applied_index == site.node.raft.last_index)
    await site.export()
    assert len(site.log()) == 1
