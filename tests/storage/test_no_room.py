"""A full disk refuses commands. Hard states, compaction and restarts go on."""

import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pyraft_lite.core import HardState
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import Position
from pyraft_lite.core.errors import NoRoomError, StorageError
from pyraft_lite.storage import JournaledStore
from tests.storage.store_model import Model, commands, state
from tests.storage.test_files import database

LARGE = StoreWrite(entries=tuple(entry._replace(data=bytes(1_000_000)) for entry in commands(4, 33)))
"""Exceeds the reserve of the database."""


def main(disk: Path) -> None:
    store, model = JournaledStore(disk / "node", "A"), Model()

    def write(write: StoreWrite) -> None:
        store.write(write)
        model.write(write)

    def large(count: int) -> StoreWrite:
        entries = commands(model.last_index + 1, model.last_index + count)
        return StoreWrite(entries=tuple(entry._replace(data=bytes(100_000)) for entry in entries))

    while store.has_room():
        write(large(10))
    with pytest.raises(OSError, match="No space left"):
        shutil.copyfile("/dev/zero", disk / "other")
    for _ in range(2):
        for term in range(500):
            write(StoreWrite(hard_state=HardState(term)))
            if term % 100 == 0:
                write(StoreWrite(log_start=Position(model.start.index + 1, 1)))
        store.close()
        with database(disk / "node", b"conf") as txn:  # An earlier version of the program wrote no disk id.
            txn.delete(b"pyraft_lite.disk")
        store = JournaledStore(disk / "node", "A")
        assert state(store) == model.state()
    with pytest.raises(NoRoomError, match=f"the disk of {disk}/node/data.mdb is full"):
        write(large(600))
    assert state(store) == model.state()
    (disk / "other").unlink()
    assert store.has_room()
    write(large(10))
    assert state(store) == model.state()
    store.close()


def test_a_full_disk_refuses_only_commands(tmp_path: Path, mount_namespace: list[str]) -> None:
    script = 'mount -t tmpfs -o size=60m none "$1" && exec "$2" -m "$3" "$1"'
    subprocess.run([*mount_namespace, "sh", "-c", script, "-", str(tmp_path), sys.executable, __name__], check=True)


@pytest.fixture
def crowded(tmp_path, mount_tmpfs):
    """Yields a store whose disk has room for only a part of LARGE, until the file ``other`` is deleted."""
    mount_tmpfs(tmp_path / "disk", 100)
    with closing(JournaledStore(tmp_path / "disk/node", "A")) as store:
        store.write(StoreWrite(entries=tuple(commands(1, 3))))  # These are in the journal.
        with (tmp_path / "disk/other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(tmp_path / "disk").free - 1_500_000)
        yield store


def test_a_disk_that_is_full_for_a_moment_does_not_fail_a_write(crowded, monkeypatch):
    allocate, other = os.posix_fallocate, crowded.directory.with_name("other")

    def allocate_between_two_bursts(*arguments):
        other.unlink()
        allocate(*arguments)
        with pytest.raises(OSError, match="No space left"):
            shutil.copyfile("/dev/zero", other)

    monkeypatch.setattr(os, "posix_fallocate", allocate_between_two_bursts)
    crowded.write(LARGE)
    assert [crowded.entries(index, index, 0)[0] for index in range(1, 34)] == [*commands(1, 3), *LARGE.entries]


def test_an_error_that_persists_although_there_is_room_is_a_failed_disk(crowded, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", lambda *_: None)
    with pytest.raises(StorageError, match=r"cannot write to .*Input/output error"):
        crowded.write(LARGE)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
