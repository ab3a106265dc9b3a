"""Each data directory has a random id, which lasts as long as its data."""

import re
import shutil
from pathlib import Path

import pytest

from pyraft_lite.core import HardState
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.storage.records import seal
from tests.storage.store_model import all_entries, commands
from tests.storage.test_files import check_damaged, crashes, database
from tests.storage.test_older_formats import FORMATS, extract


def start(directory: Path) -> tuple[str, bool]:
    """Starts and stops the store. Returns its disk id, and whether it has joined."""
    store = JournaledStore(directory, "A")
    store.close()
    return store.disk_id, store.has_joined


def test_a_directory_keeps_its_id(tmp_path: Path) -> None:
    disk_id, has_joined = start(tmp_path)
    assert re.fullmatch("[0-9a-f]{16}", disk_id)
    assert not has_joined
    store = JournaledStore(tmp_path, "A")
    store.write(StoreWrite(hard_state=HardState(1), entries=commands(1, 300)))
    store.write(StoreWrite(truncate_from=200))
    store.close()
    assert start(tmp_path) == (disk_id, False)


def test_a_new_or_emptied_directory_has_another_id(tmp_path: Path) -> None:
    found = {start(tmp_path / "other")[0], start(tmp_path)[0]}
    FileSnapshotStore(tmp_path).create(SnapshotMeta("", 1, 1, Configuration((Server("A", "a:1"),)), 1, 0)).close()
    for name in ("data.mdb", "journal"):
        (tmp_path / name).unlink()
    found.add(start(tmp_path)[0])
    assert len(found) == 3


@pytest.mark.parametrize("name", FORMATS)
def test_data_of_an_earlier_version_gets_an_id_at_its_next_start(tmp_path: Path, name: str) -> None:
    extract(name, tmp_path)
    disk_id, has_joined = start(tmp_path)
    assert disk_id
    assert not has_joined
    assert start(tmp_path)[0] == disk_id


def test_data_of_format_4_gets_an_id_even_after_a_crash_at_any_moment(tmp_path: Path) -> None:
    directory = tmp_path / "node"
    store = JournaledStore(directory, "A")
    store.write(StoreWrite(entries=commands(1, 3)))
    store.close()
    with database(directory, b"conf") as txn:
        txn.delete(b"pyraft_lite.disk")
    for _ in crashes(directory, lambda: JournaledStore(directory, "A")):
        disk_id, _ = start(directory)
        assert disk_id
        store = JournaledStore(directory, "A")
        assert store.disk_id == disk_id
        assert all_entries(store) == [*commands(1, 3)]
        store.close()


def test_joining_is_durable_together_with_the_write_and_for_ever(tmp_path: Path) -> None:
    store = JournaledStore(tmp_path / "running", "A")
    store.write(StoreWrite(entries=commands(1, 1)))
    store.write(StoreWrite(entries=commands(2, 2), joined=True))
    store.write(StoreWrite(entries=commands(3, 3)))
    assert store.has_joined
    shutil.copytree(tmp_path / "running", tmp_path / "killed")
    store.write(StoreWrite(truncate_from=1))
    store.close()
    assert start(tmp_path / "running") == start(tmp_path / "killed") == (store.disk_id, True)
    killed = JournaledStore(tmp_path / "killed", "A")
    assert all_entries(killed) == [*commands(1, 3)]
    killed.close()


def test_a_damaged_id_is_refused(tmp_path: Path) -> None:
    start(tmp_path)
    with database(tmp_path, b"conf") as txn:
        record = txn.get(b"pyraft_lite.disk")
        txn.put(b"pyraft_lite.disk", record[:-1] + b"?")
    check_damaged(tmp_path, "the checksum of b'pyraft_lite.disk' is wrong")


def test_the_records_of_later_versions_are_kept(tmp_path: Path) -> None:
    start(tmp_path)
    later = seal(b"pyraft_lite.later", b"value")
    with database(tmp_path, b"conf") as txn:
        txn.put(b"pyraft_lite.later", later)
    store = JournaledStore(tmp_path, "A")
    store.write(StoreWrite(truncate_from=1))
    store.close()
    with database(tmp_path, b"conf") as txn:
        assert txn.get(b"pyraft_lite.later") == later
