"""A snapshot that is interrupted at any step is complete or absent."""

import errno
import json
import logging
import os
import resource
import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, NoReturn

import pytest

from grpc_lite import system
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.messages import SnapshotMeta
from pyraft_lite.storage import FileSnapshotStore, snapshots
from pyraft_lite.storage.files import sync_directory
from pyraft_lite.storage.snapshots import FileSnapshotSink
from tests.support.platforms import needs_proc

CONFIGURATION = Configuration((Server("nodeA", "localhost:50051"),))


def begin(store: FileSnapshotStore, index: int = 1) -> FileSnapshotSink:
    return store.create(SnapshotMeta("", index, 1, CONFIGURATION, 1, 0))


def take(store: FileSnapshotStore, index: int) -> str:
    sink = begin(store, index)
    sink.write(b"state %d" % index)
    return sink.close().id


def files(directory: Path) -> list[str]:
    return sorted(path.name for path in (directory / "snapshots").iterdir())


def close_partly(sink: FileSnapshotSink, steps: int) -> int:
    """Closes a snapshot in a process that ends after so many steps. Returns 0 if it was closed."""
    left = count(steps, -1)

    def limit(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **keywords: Any) -> Any:
            if not next(left):
                os._exit(9)
            return function(*arguments, **keywords)

        return call

    if (child := os.fork()) == 0:
        for module, names in ((os, ("fsync", "rename", "unlink", "rmdir")), (Path, ("rename", "open"))):
            for name in names:
                setattr(module, name, limit(getattr(module, name)))
        try:
            sink.close()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def test_a_crash_at_any_step_leaves_the_old_snapshots_or_the_new_one_whole(tmp_path: Path) -> None:
    crashed = 0
    outcomes = []
    while True:
        directory = tmp_path / str(crashed)
        store = FileSnapshotStore(directory, retain=2)
        take(store, 1)
        take(store, 2)
        sink = begin(store, 3)
        sink.write(b"state 3")
        code = close_partly(sink, crashed)
        store = FileSnapshotStore(directory)
        for meta in store.list():
            with store.open(meta.id) as file:
                assert file.read() == b"state %d" % meta.index
        outcomes.append([meta.index for meta in store.list()])
        assert files(directory) == sorted(meta.id for meta in store.list())
        if code == 0:
            break
        assert code == 9
        crashed += 1
    assert outcomes == sorted(outcomes, key=[[2, 1], [3, 2, 1], [3, 2]].index)
    assert {tuple(indexes) for indexes in outcomes} == {(2, 1), (3, 2, 1), (3, 2)}


@needs_proc
def test_all_bytes_are_synced_before_the_snapshot_gets_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A killed process does not show the effects of a power failure, so the test checks the order of the steps."""
    sink = begin(FileSnapshotStore(tmp_path))
    sink.write(b"state")
    steps: list[tuple[str, int]] = []
    fsync, rename = os.fsync, Path.rename

    def noted_fsync(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        steps.append((path.name, path.stat().st_size if path.is_file() else 0))
        fsync(descriptor)

    def noted_rename(path: Path, target: Path) -> Path:
        steps.append(("rename", 0))
        return rename(path, target)

    monkeypatch.setattr(os, "fsync", noted_fsync)
    monkeypatch.setattr(Path, "rename", noted_rename)
    meta = sink.close()
    description = (tmp_path / "snapshots" / meta.id / "meta.json").stat().st_size
    assert steps == [
        ("state.bin", len(b"state")),
        ("meta.json", description),
        (f"{meta.id}.tmp", 0),
        ("rename", 0),
        ("snapshots", 0),
    ]


def test_a_deletion_is_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a power failure could bring back the snapshot of a restore that has failed."""
    store, synced = FileSnapshotStore(tmp_path), []
    snapshot_id = take(store, 1)
    monkeypatch.setattr(snapshots.files, "sync_directory", lambda path: synced.append((path.name, files(tmp_path))))
    store.delete(snapshot_id)
    assert synced == [("snapshots", [])]


def test_a_large_snapshot_is_made_durable_piece_by_piece(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "_BYTES_PER_SYNC", 100_000)
    synced: list[int] = []
    fsync = os.fsync

    def noted(descriptor: int) -> None:
        synced.append(os.fstat(descriptor).st_size)
        fsync(descriptor)

    sink = begin(FileSnapshotStore(tmp_path))
    monkeypatch.setattr(os, "fsync", noted)
    for _ in range(10):
        sink.write(bytes(60_000))
    meta = sink.close()
    assert len(synced) == 5 + 4, "state.bin, meta.json and two directories at the end"
    assert synced[:5] == sorted(synced[:5])
    assert synced[0] >= 100_000
    assert synced[5] == meta.size == 600_000


def test_a_piece_that_can_not_be_made_durable_fails_the_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "_BYTES_PER_SYNC", 100_000)
    sink = begin(FileSnapshotStore(tmp_path))
    monkeypatch.setattr(os, "fsync", broken)
    with pytest.raises(StorageError, match=f"cannot write snapshot {tmp_path}/snapshots/1-1-[0-9]+: Input/output"):
        sink.write(bytes(100_000))
    assert files(tmp_path) == []


def broken(*_: object, **__: object) -> NoReturn:
    raise OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.mark.parametrize("step", ["fsync", "rename", "sync of the parent"])
def test_a_step_that_fails_is_reported_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    sink = begin(FileSnapshotStore(tmp_path))
    sink.write(b"state")
    if step == "fsync":
        monkeypatch.setattr(os, "fsync", broken)
    elif step == "rename":
        monkeypatch.setattr(Path, "rename", broken)
    else:
        parent = tmp_path / "snapshots"
        monkeypatch.setattr(
            "pyraft_lite.storage.files.sync_directory",
            lambda path: broken() if path == parent else sync_directory(path),
        )
    with pytest.raises(
        StorageError, match=f"cannot write snapshot {tmp_path}/snapshots/1-1-[0-9]+: Input/output error"
    ):
        sink.close()
    sink.cancel()
    assert files(tmp_path) == []


def test_a_snapshot_that_can_not_be_begun_leaves_nothing(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        with pytest.raises(StorageError) as raised:
            begin(store)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert str(raised.value) == f"cannot create a snapshot in {tmp_path}/snapshots: Too many open files"
    assert files(tmp_path) == []


def test_after_a_failed_write_the_snapshot_can_not_be_finished(tmp_path: Path) -> None:
    sink = begin(FileSnapshotStore(tmp_path))
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, hard))
    try:
        with pytest.raises(StorageError, match=r"cannot write snapshot .*1-1-[0-9]+: File too large"):
            sink.write(bytes(1_000_000))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    for again in (sink.close, lambda: sink.write(b"x")):
        with pytest.raises(StorageError, match="closed or cancelled"):
            again()
    sink.cancel()
    assert files(tmp_path) == []


def test_a_closed_or_cancelled_snapshot_accepts_no_data(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    closed, cancelled = begin(store, 1), begin(store, 2)
    closed.close()
    cancelled.cancel()
    for sink in (closed, cancelled):
        with pytest.raises(StorageError, match=r"snapshot 1-\d-\d+ is closed or cancelled"):
            sink.write(b"x")
        with pytest.raises(StorageError, match=r"snapshot 1-\d-\d+ is closed or cancelled"):
            sink.close()
    assert [meta.index for meta in store.list()] == [1]


def test_snapshots_of_one_millisecond_never_share_a_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(system, "unix_time", lambda: 1_795_425_838.3)
    store = FileSnapshotStore(tmp_path)
    first, second = begin(store), begin(store)
    ids = [first.close().id, begin(store).close().id, second.close().id]
    assert sorted(ids) == [f"1-1-179542583830{last}" for last in range(3)]
    assert [meta.id for meta in store.list()] == sorted(ids, reverse=True)


@pytest.mark.parametrize("now", [0, 999, 1_795_425_838_299])
def test_a_new_snapshot_is_the_newest_of_its_index_whatever_the_clock_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, now: int
) -> None:
    store = FileSnapshotStore(tmp_path)
    ids = []
    for milliseconds in (1_795_425_838_300, now, 1_795_425_838_299):
        monkeypatch.setattr(system, "unix_time", lambda milliseconds=milliseconds: milliseconds / 1000)
        ids.append(take(store, 1))
        store = FileSnapshotStore(tmp_path)
    assert [meta.id for meta in store.list()] == ids[::-1]
    assert sorted(ids) == ids, "hashicorp/raft compares the names as text"


def test_times_in_names_compare_as_numbers(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    name = take(store, 1)
    for new in ("1-1-999", "1-1-1000"):
        shutil.copytree(tmp_path / "snapshots" / name, tmp_path / "snapshots" / new)
        path = tmp_path / "snapshots" / new / "meta.json"
        document = json.loads(path.read_text())
        del document["Checksum"]
        path.write_text(json.dumps({**document, "ID": new}))
    assert [meta.id for meta in store.list()] == [name, "1-1-1000", "1-1-999"]


def test_damaged_snapshots_do_not_push_out_good_ones_and_are_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = FileSnapshotStore(tmp_path)
    damaged = take(store, 9)
    (tmp_path / "snapshots" / damaged / "meta.json").write_text("{")
    store = FileSnapshotStore(tmp_path, retain=2)
    good = [take(store, index) for index in (1, 2, 3)]
    assert [meta.id for meta in store.list()] == [good[2], good[1]]
    assert files(tmp_path) == sorted([good[1], good[2], damaged])
    (reason,) = store.unreadable()
    take(store, 10)
    assert not store.unreadable(), "a newer one replaces it"
    assert str(reason) == f"{tmp_path}/snapshots/{damaged}/meta.json is corrupt: it does not describe a snapshot"
    assert caplog.messages == [f"ignoring a snapshot: {reason}"], "one warning for each start"


def test_a_snapshot_that_can_not_be_removed_does_not_fail_the_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    store = FileSnapshotStore(tmp_path, retain=2)
    take(store, 1)
    kept = take(store, 2)
    monkeypatch.setattr(shutil, "rmtree", broken)
    with caplog.at_level(logging.WARNING):
        new = take(store, 3)
    assert [meta.id for meta in store.list()] == [new, kept]
    assert "cannot remove snapshot" in caplog.text


@pytest.mark.parametrize("name", ["", ".", "..", "../other", "other", "1-2-3.tmp", "{tmp_path}/other"])
def test_only_a_snapshots_name_opens_a_snapshot(tmp_path: Path, name: str) -> None:
    name = name.format(tmp_path=tmp_path)
    store = FileSnapshotStore(tmp_path)
    others = [tmp_path / "other", tmp_path / "snapshots" / "other"]
    for other in others:
        other.mkdir()
    with pytest.raises(StorageError, match="there is no snapshot"):
        store.open(name)
    assert all(other.exists() for other in others)


def test_a_state_larger_than_one_read_is_verified_whole(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    sink = begin(store)
    for part in range(5):
        sink.write(bytes([part]) * 700_000)
    meta = sink.close()
    store.open(meta.id).close()
    with (tmp_path / "snapshots" / meta.id / "state.bin").open("r+b") as file:
        file.seek(3_000_000)
        file.write(b"!")
    with pytest.raises(StorageError, match=f"{meta.id} is corrupt: its checksum is"):
        store.open(meta.id)


@pytest.mark.parametrize("name", ["meta.json", "state.bin"])
def test_a_flipped_bit_is_detected_or_changes_nothing(tmp_path: Path, name: str) -> None:
    store = FileSnapshotStore(tmp_path)
    taken = take(store, 12)
    intact = store.list()
    path = tmp_path / "snapshots" / taken / name
    content = path.read_bytes()
    errors = []
    bits = range(0, len(content) * 8, 3)  # Each third one is one of each byte, and in each place.
    for bit in bits:
        damaged = bytearray(content)
        damaged[bit // 8] ^= 1 << bit % 8
        path.write_bytes(damaged)
        try:
            file = store.open(taken)
        except StorageError as error:
            errors.append(str(error))
        else:
            with file:
                assert (store.list(), file.read()) == (intact, b"state 12"), bytes(damaged)
    assert len(errors) > len(bits) * 7 / 8, "only the name of the checksum's field and white space may change"
    assert all(str(path.parent) in error for error in errors)


def test_the_store_keeps_two_snapshots_at_least(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="retain is 0, must be at least 1"):
        FileSnapshotStore(tmp_path, retain=0)


def test_a_deleted_snapshot_is_gone(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    name = take(store, 1)
    store.delete(name)
    assert files(tmp_path) == []
    with pytest.raises(StorageError, match=f"cannot remove snapshot {tmp_path}/snapshots/{name}: No such file"):
        store.delete(name)
    with pytest.raises(StorageError, match="there is no snapshot"):
        store.delete("../snapshots")
