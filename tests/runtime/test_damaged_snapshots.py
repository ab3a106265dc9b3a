"""A node starts with all entries it ever acknowledged, or it names the damaged snapshot and does not start."""

import asyncio
import json
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.storage import FileSnapshotStore
from pyraft_lite.storage.rewrite_database import VERSION_NEEDED
from tests.runtime.raft_cluster import QUICK, Journal, Member, cluster
from tests.support.platforms import needs_proc


async def stopped_node(directory: Path, *, trailing_logs: int) -> Member:
    """A node that has applied one, two, three and has taken a snapshot after each."""
    async with cluster(directory, 1, replace(QUICK, trailing_logs=trailing_logs)) as members:
        node = members["node1"]
        for command in (b"one", b"two", b"three"):
            await node.raft.apply(command)
            await node.raft.snapshot()
        while node.store.log_start().index < node.raft.applied_index - trailing_logs:  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.001)
        return node


def damage(file: Path) -> None:
    """Flips a bit in the middle."""
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)


@pytest.mark.parametrize("name", ["state.bin", "meta.json"])
async def test_a_node_without_its_newest_snapshot_and_without_a_log_refuses_to_start(tmp_path: Path, name: str) -> None:
    node = await stopped_node(tmp_path, trailing_logs=0)
    newest = FileSnapshotStore(node.directory).list()[0]
    damage(node.directory / "snapshots" / newest.id / name)
    lost = f"entries before the log, up to {newest.index}, are lost: .*{newest.id}.* corrupt.*; if a quorum"
    with pytest.raises(DamagedError, match=lost) as raised:
        await node.start()
    node.store.close()
    assert str(raised.value).endswith("restore a backup, or a different snapshot that is intact")


async def test_a_node_whose_snapshots_are_deleted_refuses_to_start(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path, trailing_logs=0)
    shutil.rmtree(node.directory / "snapshots")
    (node.directory / "snapshots").mkdir()
    with pytest.raises(DamagedError, match="are lost: their snapshot is missing"):
        await node.start()
    node.store.close()


async def test_a_node_does_not_continue_its_log_from_the_snapshot_of_a_different_history(tmp_path: Path) -> None:
    """The snapshot ends where the log starts, but with a different term, as after a mix-up of backups."""
    node = await stopped_node(tmp_path, trailing_logs=0)
    store = FileSnapshotStore(node.directory, retain=1)
    newest = store.list()[0]
    sink = store.create(replace(newest, term=newest.term + 1))
    with store.open(newest.id) as state:
        sink.write(state.read())
    sink.close()
    with pytest.raises(DamagedError, match=f"entries before the log, up to {newest.index}, are lost"):
        await node.start()
    node.store.close()


async def check_refused(node: Member, reason: str) -> None:
    """Checks an error that is no damage, and advises nothing."""
    with pytest.raises(StorageError, match=f"^{reason}$") as refusal:
        await node.start()
    assert not isinstance(refusal.value, DamagedError)
    node.store.close()


@pytest.mark.parametrize("log_is_lost", [False, True])
async def test_a_snapshot_of_a_newer_version_is_not_lost(tmp_path: Path, *, log_is_lost: bool) -> None:
    node = await stopped_node(tmp_path, trailing_logs=0)
    newest = FileSnapshotStore(node.directory).list()[0]
    file = node.directory / "snapshots" / newest.id / "meta.json"
    document = json.loads(file.read_text())
    del document["Checksum"]
    file.write_text(json.dumps({**document, "Version": 2}))
    if log_is_lost:
        for name in ("data.mdb", "journal"):
            (node.directory / name).unlink()
    await check_refused(node, f"{file} has version 2, this program reads version 1; {VERSION_NEEDED}")


async def test_a_snapshot_that_the_state_machine_refuses_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a class does that lacks a field."""
    node = await stopped_node(tmp_path, trailing_logs=0)
    error = StorageError("the snapshot needs Note, which this version of the program lacks")
    monkeypatch.setattr(Journal, "restore", Mock(side_effect=error))
    await check_refused(node, str(error))


@needs_proc
async def test_a_snapshot_that_the_disk_does_not_give_back_is_not_lost(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path, trailing_logs=0)
    newest = FileSnapshotStore(node.directory).list()[0]
    file = node.directory / "snapshots" / newest.id / "meta.json"
    file.unlink()
    file.symlink_to("/proc/self/mem")  # EIO, where nothing is mapped
    await check_refused(node, f"cannot read snapshot {file}: Input/output error")


async def test_a_log_that_holds_all_later_entries_makes_up_for_a_damaged_snapshot(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path, trailing_logs=100)
    newest = FileSnapshotStore(node.directory).list()[0]
    damage(node.directory / "snapshots" / newest.id / "state.bin")
    await node.start()
    await node.until(lambda now: now.leader.id == node.id)
    await node.raft.barrier()
    assert node.journal.commands == [b"one", b"two", b"three"]
    await node.stop()


async def test_damaged_snapshots_beside_a_log_that_was_never_written_are_not_ignored(tmp_path: Path) -> None:
    node = await stopped_node(tmp_path, trailing_logs=0)
    newest = FileSnapshotStore(node.directory).list()[0]
    damage(node.directory / "snapshots" / newest.id / "state.bin")
    for name in ("data.mdb", "journal"):
        (node.directory / name).unlink()
    with pytest.raises(DamagedError, match=f"{newest.id} is corrupt"):
        await node.start()
    node.store.close()


async def test_a_damaged_snapshot_older_than_a_good_one_is_no_loss(tmp_path: Path) -> None:
    """The log was never written here, as after a conversion of data whose log was empty."""
    node = await stopped_node(tmp_path, trailing_logs=0)
    newest, older, _ = FileSnapshotStore(node.directory).list()
    damage(node.directory / "snapshots" / older.id / "meta.json")
    for name in ("data.mdb", "journal"):
        (node.directory / name).unlink()
    await node.start()
    assert node.raft.applied_index == newest.index
    await node.stop()
