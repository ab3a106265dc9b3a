"""A store on a file system where each write needs new space waits while the disk is full, and then goes on."""

import contextlib
import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pyraft_lite.core import HardState
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import Position
from pyraft_lite.core.errors import NoRoomError
from pyraft_lite.storage import JournaledStore
from tests.storage.store_model import Model, commands, state
from tests.support.privileges import probe

MOUNT = """
mount -t tmpfs none "$1" && truncate -s 200M "$1/image" && mkfs.btrfs -q "$1/image" && mkdir "$1/disk" &&
mount -o loop "$1/image" "$1/disk" && exec "$2" -m "$3" "$1/disk"
"""

WRITES = [
    StoreWrite(hard_state=HardState(2)),
    StoreWrite(log_start=Position(50, 1)),
    StoreWrite(entries=commands(101, 101)),
    StoreWrite(entries=commands(101, 1000)),
]


def main(disk: Path) -> None:
    store, model = JournaledStore(disk / "node", "A"), Model()
    for write in (StoreWrite(entries=commands(1, 100)), *WRITES[:1]):
        store.write(write)
        model.write(write)
    ballast = disk / "ballast"
    with ballast.open("wb", buffering=0) as file:
        for size in (1 << 20, 4096):
            with contextlib.suppress(OSError):
                while file.write(os.urandom(size)):
                    os.fsync(file.fileno())
    store.has_room()
    for write in WRITES:
        for _ in range(2):
            with pytest.raises(NoRoomError):
                store.write(write)
        assert state(store) == model.state()
    ballast.unlink()
    os.sync()
    for write in (*WRITES[:2], WRITES[-1]):
        store.write(write)
        model.write(write)
    assert state(store) == model.state()
    store.close()
    assert state(JournaledStore(disk / "node", "A")) == model.state()


@pytest.fixture
def may_mount_btrfs() -> None:
    script = "truncate -s 200M image && mkfs.btrfs -q image && mkdir disk && mount -o loop image disk"
    probe("mount btrfs on a loop device", script, ["unshare", "--mount"])


@pytest.mark.skipif(not shutil.which("mkfs.btrfs"), reason="needs btrfs-progs")
@pytest.mark.usefixtures("may_mount_btrfs")
def test_writes_to_a_full_btrfs_succeed_when_there_is_room(tmp_path: Path) -> None:
    subprocess.run(["unshare", "--mount", "sh", "-c", MOUNT, "-", tmp_path, sys.executable, __name__], check=True)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, None])
def test_a_journal_without_room_is_written_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int | None
) -> None:
    store = JournaledStore(tmp_path, "A")

    def pwrite(descriptor: int, data: bytes, offset: int) -> int:
        if number is None:
            return 1
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as full:
        full.setattr(os, "pwrite", pwrite)
        with pytest.raises(NoRoomError, match=f"cannot write to {tmp_path}/journal"):
            store.write(StoreWrite(entries=commands(1, 1)))
        store.write(StoreWrite(truncate_from=1))  # Needs no room in the journal.
    store.write(StoreWrite(entries=commands(1, 1)))
    store.close()
    store = JournaledStore(tmp_path, "A")
    assert store.last_index() == 1
    store.close()


@pytest.mark.parametrize(("free", "has_room"), [(1 << 30, True), (4096, False)])
def test_free_space_counts_where_none_can_be_reserved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free: int, has_room: bool
) -> None:
    def fallocate(*_: int) -> None:
        raise OSError(errno.EOPNOTSUPP, "not supported")

    class Disk:
        f_bavail, f_frsize = free, 1

    monkeypatch.setattr(os, "posix_fallocate", fallocate, raising=False)
    monkeypatch.setattr(os, "fstatvfs", lambda _: Disk)
    store = JournaledStore(tmp_path, "A")
    assert store.has_room() is has_room
    store.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
