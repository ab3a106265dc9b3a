"""A full disk refuses commands. Hard states, compaction and restarts go on."""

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
from tests.storage.test_files import database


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


if __name__ == "__main__":
    main(Path(sys.argv[1]))
