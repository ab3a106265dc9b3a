"""The contract of FileSnapshotStore."""

from pathlib import Path

import pytest

from pyraft_lite.core.configuration import Configuration, Server, Suffrage
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.storage import FileSnapshotStore
from pyraft_lite.storage.snapshots import DamagedSnapshotError

CONFIGURATION = Configuration(
    (Server("nodeA", "localhost:50051"), Server("nodeB", "localhost:50052", Suffrage.NONVOTER)), "a cluster"
)


@pytest.fixture
def store(tmp_path: Path) -> FileSnapshotStore:
    return FileSnapshotStore(tmp_path)


def take(store: FileSnapshotStore, index: int, term: int = 1, data: bytes = b"state") -> SnapshotMeta:
    sink = store.create(SnapshotMeta("", index, term, CONFIGURATION, 1, 0))
    sink.write(data)
    return sink.close()


def test_a_snapshot_comes_back_as_it_was_written(store: FileSnapshotStore) -> None:
    sink = store.create(SnapshotMeta("", 10, 2, CONFIGURATION, 3, 0))
    assert not store.list(), "nothing is to be seen of it yet"
    assert sink.write(b"one ") == 4
    assert sink.write(memoryview(b"two")) == 3
    meta = sink.close()
    assert meta == SnapshotMeta(meta.id, 10, 2, CONFIGURATION, 3, 7)
    assert (list(store.list()), list(store.unreadable())) == ([meta], [])
    with store.open(meta.id) as file:
        assert file.read() == b"one two"


def test_a_cancelled_snapshot_leaves_nothing(
    store: FileSnapshotStore,
) -> None:
    sink = store.create(SnapshotMeta("", 1, 1, CONFIGURATION, 1, 0))
    sink.write(b"x")
    sink.cancel()
    sink.cancel()
    assert not store.list()
    finished = store.create(SnapshotMeta("", 2, 1, CONFIGURATION, 1, 0))
    finished.close()
    finished.cancel()
    assert [meta.index for meta in store.list()] == [2]


def test_a_large_write_can_be_given_up(store: FileSnapshotStore) -> None:
    sink = store.create(SnapshotMeta("", 1, 1, CONFIGURATION, 1, 0))
    checks = [None]
    sink.check = checks.pop
    with pytest.raises(IndexError):
        sink.write(bytes(100_000_000))
    sink.check = lambda: None
    assert sink.close().size < 50_000_000


def test_the_newest_three_are_kept_newest_first(store: FileSnapshotStore) -> None:
    for term, index in ((1, 5), (2, 3), (1, 9), (2, 30), (2, 4)):
        take(store, index, term)
    assert [(meta.term, meta.index) for meta in store.list()] == [(2, 30), (2, 4), (2, 3)]


def test_a_file_in_the_place_of_the_directory_is_named(tmp_path: Path) -> None:
    (tmp_path / "snapshots").write_text("")
    with pytest.raises(StorageError, match=f"cannot use {tmp_path}/snapshots for snapshots"):
        FileSnapshotStore(tmp_path)


def test_a_write_that_exceeds_the_interval_of_fsyncs_is_stored_intact(store, monkeypatch):
    monkeypatch.setattr("pyraft_lite.storage.snapshots._BYTES_PER_SYNC", 4)
    with store.open(take(store, 1, data=b"0123456789").id) as file:
        assert file.read() == b"0123456789"


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_text("{")], ids=["missing", "corrupt"])
def test_a_sole_snapshot_survives_the_loss_of_its_description(tmp_path, damage):
    meta = take(FileSnapshotStore(tmp_path, retain=1), 1)
    damage(tmp_path / "snapshots" / meta.id / "meta.json")
    assert FileSnapshotStore(tmp_path, retain=1).list() == [meta]


def test_a_repair_does_not_bring_back_the_configuration_from_before_a_recovery(tmp_path):
    store, recovered = FileSnapshotStore(tmp_path, retain=1), Configuration(CONFIGURATION.servers[:1])
    meta = take(store, 1)
    store.replace_configuration(meta.id, recovered)
    assert [each.configuration for each in FileSnapshotStore(tmp_path).list()] == [recovered]
    (tmp_path / "snapshots" / meta.id / "meta.json").unlink()
    assert FileSnapshotStore(tmp_path).list() == []


def test_only_a_missing_file_makes_a_snapshot_corrupt(tmp_path, store):
    """A node gives up its data if they are corrupt, which a passing fault of the system must not cause."""
    description = tmp_path / "snapshots" / take(store, 1).id / "meta.json"
    description.unlink()
    assert [type(each) for each in store.unreadable()] == [DamagedSnapshotError]
    description.mkdir()
    assert [type(each) for each in store.unreadable()] == [StorageError]
