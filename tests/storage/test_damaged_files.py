"""Damaged files are moved into a subdirectory: all of them, or none."""

import os
import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.storage import FileSnapshotStore, JournaledStore, set_aside
from pyraft_lite.storage.damaged_files import MAX_DAMAGED_DIRECTORIES
from tests.storage.store_model import commands
from tests.storage.test_files import crashes
from tests.support.platforms import needs_linux

DATA = ["data.mdb", "journal", "snapshots"]


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """The directory of a stopped node with three entries, a snapshot, and a file of the operator."""
    directory = tmp_path / "node"
    store = JournaledStore(directory, "A")
    store.write(StoreWrite(entries=commands(1, 3)))
    store.close()
    FileSnapshotStore(directory).create(SnapshotMeta("", 1, 1, Configuration((Server("A", "a:1"),)), 1, 0)).close()
    (directory / "peers.json").write_text("[]")
    return directory


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def content(directory: Path) -> tuple[int, int]:
    """Starts and stops the stores. Returns the last index, and how many snapshots there are."""
    store = JournaledStore(directory, "A")
    store.close()
    return store.last_index(), len(FileSnapshotStore(directory).list())


@needs_linux("a lock file in memory")
def test_the_node_starts_without_its_data_which_is_kept(node: Path, caplog: pytest.LogCaptureFixture) -> None:
    moved = [set_aside(node)]
    assert names(node) == ["LOCK", moved[0].name, "peers.json"]
    assert names(moved[0]) == DATA
    assert re.fullmatch(r"damaged-\d{8}T\d{6}\.\d{6}Z", moved[0].name)
    assert caplog.messages == [f"moved the corrupt files of this node to {moved[0]}: the cluster replaces them"]
    assert content(node) == (0, 0)
    moved.append(set_aside(node))
    assert content(node) == (0, 0)
    assert [content(directory) for directory in moved] == [(3, 1), (0, 0)]


def test_missing_files_stay_missing(node: Path) -> None:
    (node / "journal").unlink()
    assert names(set_aside(node)) == ["data.mdb", "snapshots"]
    assert content(node) == (0, 0)


def test_after_a_crash_at_any_moment_the_node_finds_all_files_or_none(node: Path) -> None:
    found = set()
    for _ in crashes(node, lambda: set_aside(node)):
        found.add(content(node))
        assert len([*node.glob("damaged-*")]) == (content(node) == (0, 0))
        assert (node / "peers.json").exists()
    assert found == {(3, 1), (0, 0)}


def test_files_that_an_earlier_version_created_after_a_crash_are_kept(node: Path) -> None:
    """It does not know that the move is incomplete."""
    moved = set_aside(node)
    store = JournaledStore(node, "A")
    store.write(StoreWrite(entries=commands(1, 7)))
    store.close()
    FileSnapshotStore(node)
    moved.rename(moved.with_name(f"{moved.name}.tmp"))
    assert content(node) == (7, 0)
    assert content(moved) == (3, 1)


def test_files_in_use_are_not_moved(node: Path) -> None:
    store = JournaledStore(node, "A")
    with pytest.raises(StorageError, match=f"^{node} is in use by process {os.getpid()}$"):
        set_aside(node)
    store.close()
    assert content(node) == (3, 1)


@pytest.mark.usefixtures("may_mount")
def test_snapshots_on_a_mount_point_stay_on_their_volume(node: Path) -> None:
    volume = node / "snapshots"
    (volume / "lost+found").mkdir()
    subprocess.run(["mount", "--bind", volume, volume], check=True)
    try:
        moved = [set_aside(node)]
        assert content(node) == (0, 0)
        moved.append(set_aside(node))
        assert names(volume) == [moved[0].name, moved[1].name, "lost+found"]
        assert [content(directory) for directory in moved] == [(3, 1), (0, 0)]
    finally:
        subprocess.run(["umount", volume], check=True)


def test_an_interrupted_move_of_linked_snapshots_is_completed(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    volume = (node / "snapshots").rename(node.with_name("volume"))
    (node / "snapshots").symlink_to(volume)
    with monkeypatch.context() as failing:
        failing.setattr(Path, "symlink_to", Mock(side_effect=OSError))
        with pytest.raises(StorageError, match="cannot move the files"):
            set_aside(node)
    assert content(node) == (0, 0)
    assert (node / "snapshots").readlink() == volume
    assert [content(directory) for directory in node.glob("damaged-*")] == [(3, 1)]


@pytest.mark.parametrize("name", ["snapshots", "disk-fsm"])
def test_nothing_moves_while_a_linked_volume_is_missing(node: Path, name: str) -> None:
    (node / "snapshots").rename(node.with_name("unmounted"))
    (node / name).symlink_to(node.with_name("volume"))
    before = names(node)
    with pytest.raises(StorageError, match=f"{name} is a symbolic link to .*volume, which does not exist"):
        set_aside(node)
    assert names(node) == before


def test_files_that_cannot_be_moved_stay_together(node: Path, mount_namespace: list[str]) -> None:
    """Here ``snapshots`` is on a read-only volume."""
    script = """
import subprocess, sys
from tests.storage.test_damaged_files import *
node = Path(sys.argv[1])
subprocess.run(["mount", "-t", "tmpfs", "-o", "ro", "none", node / "snapshots"], check=True)
with pytest.raises(StorageError, match=f"^cannot move the files in {node} to .*: Read-only file system$"):
    set_aside(node)
assert content(node) == (3, 0)
"""
    subprocess.run([*mount_namespace, sys.executable, "-c", script, str(node)], check=True)
    assert content(node) == (3, 1)
    assert names(node) == sorted(["LOCK", *DATA, "peers.json"])


def test_a_disk_that_fails_again_and_again_does_not_fill_up(tmp_path: Path) -> None:
    for _ in range(MAX_DAMAGED_DIRECTORIES):
        JournaledStore(tmp_path, "a").close()
        set_aside(tmp_path)
    JournaledStore(tmp_path, "a").close()
    with pytest.raises(StorageError, match=r"corrupt 3 times before: check the disk, then move .*damaged-"):
        set_aside(tmp_path)
    assert (tmp_path / "data.mdb").exists()


@pytest.fixture
def database_volume(node: Path) -> Path:
    """The volume of a DiskFSM, which has been set aside before."""
    volume = node.with_name("volume")
    for name in ("lost+found", "damaged-before"):
        (volume / name).mkdir(parents=True)
    (volume / "state.db").touch()
    (node / "disk-fsm").symlink_to(volume)
    return volume


def test_a_database_on_its_own_volume_is_set_aside_there(node: Path, database_volume: Path) -> None:
    moved = set_aside(node)
    assert names(moved / "disk-fsm") == ["state.db"]
    assert names(database_volume) == [moved.name, "damaged-before", "lost+found"]


@pytest.mark.usefixtures("database_volume")
def test_each_rename_is_durable_before_the_move_counts_as_complete(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A killed process does not show the effects of a power failure, so the test checks the order of the steps."""
    unsynced, at_completion, rename, fsync = set(), [], os.rename, os.fsync

    def noted_rename(source, target):
        unsynced.update(os.stat(Path(each).parent).st_ino for each in (source, target))
        rename(source, target)

    def noted_fsync(descriptor):
        unsynced.discard(os.fstat(descriptor).st_ino)
        fsync(descriptor)

    monkeypatch.setattr(os, "rename", noted_rename)
    monkeypatch.setattr(os, "fsync", noted_fsync)
    monkeypatch.setattr(os, "replace", lambda *paths: (at_completion.append({*unsynced}), noted_rename(*paths)))
    set_aside(node)
    assert (at_completion, unsynced) == ([set()], set())
