"""The writer: order, group commit, bounded compaction, full and failing disks."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from pyraft_lite.core import HardState
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import Entry, EntryType, Position
from pyraft_lite.core.errors import NoRoomError
from pyraft_lite.core.events import DiskSpace, Event, Stop, Written
from pyraft_lite.runtime.effects import writer as module
from pyraft_lite.runtime.effects.mailbox import Mailbox
from pyraft_lite.runtime.effects.writer import COMPACTION_STEP, Writer
from tests.runtime.raft_cluster import WatchedStore
from tests.storage.store_model import commands
from tests.support.timing import until


class Disk(WatchedStore):
    """A store whose disk can be full, and that calls :attr:`meanwhile` during each write."""

    is_full = False
    meanwhile: Callable[[], object] | None = None

    def write(self, write: StoreWrite) -> None:
        if self.is_full and write.entries:
            self.entered.set()
            raise NoRoomError("no room")
        super().write(write)
        if self.meanwhile:
            self.meanwhile()

    def has_room(self, may_grow: Callable[[], bool] = lambda: True) -> bool:
        return super().has_room(may_grow) and not self.is_full


class Reports:
    """A writer and its reports."""

    def __init__(self, store: Disk) -> None:
        self.written: asyncio.Queue[int] = asyncio.Queue()
        self.full: asyncio.Queue[bool] = asyncio.Queue()
        self.failed: asyncio.Queue[str] = asyncio.Queue()
        self.store = store
        self.writer = Writer(store, lambda: True)
        self.writer.start(Mailbox(self.post).put)

    def post(self, event: Event) -> None:
        match event:
            case Written(seq):
                self.written.put_nowait(seq)
            case DiskSpace(is_full):
                self.full.put_nowait(is_full)
            case Stop(reason):
                self.failed.put_nowait(reason)


@pytest.fixture
async def reports(tmp_path: Path) -> AsyncIterator[Reports]:
    reports = Reports(Disk(tmp_path, "A"))
    yield reports
    reports.store.gate.set()
    reports.store.close()


def entry(index: int) -> Entry:
    return Entry(index, 1, EntryType.COMMAND, b"x")


async def test_writes_submitted_during_a_commit_share_the_next(reports: Reports) -> None:
    store = reports.store
    store.gate.clear()
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    await asyncio.to_thread(store.entered.wait)
    for seq in range(2, 100):
        reports.writer.submit(StoreWrite(seq, entries=(entry(seq),)))
    store.gate.set()
    assert [await reports.written.get(), await reports.written.get()] == [1, 99]
    assert store.commits == 2
    assert store.last_index() == 99
    await reports.writer.close()


async def test_later_writes_of_a_commit_replace_entries_of_earlier_ones(reports: Reports) -> None:
    reports.writer.submit(StoreWrite(1, entries=(entry(1), entry(2), entry(3))))
    replacement = Entry(2, 2, EntryType.COMMAND, b"y")
    reports.writer.submit(StoreWrite(2, HardState(2, "h:1"), truncate_from=2, entries=(replacement,)))
    await reports.writer.close()
    assert reports.store.entries(1, 2, 1000) == [entry(1), replacement]
    assert reports.store.last_index() == 2
    assert reports.store.hard_state() == HardState(2, "h:1")


async def test_nothing_is_written_after_a_write_failed(reports: Reports) -> None:
    reports.store.fails = True
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    assert await reports.failed.get() == "no space left on device"
    reports.store.fails = False
    reports.writer.submit(StoreWrite(2, entries=(entry(1),)))
    await reports.writer.close()
    assert reports.written.empty()
    assert reports.store.last_index() == 0


async def test_a_write_that_leaves_a_gap_is_fatal_too(reports: Reports, caplog: pytest.LogCaptureFixture) -> None:
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    reports.writer.submit(StoreWrite(2, entries=(entry(5),)))
    assert "does not continue the log" in await reports.failed.get()
    assert "in write" in caplog.text, "the traceback"
    await reports.writer.close()


async def test_a_full_disk_delays_a_write_until_there_is_room(
    reports: Reports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    reports.store.is_full = True
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    assert await reports.full.get() is True
    assert reports.written.empty()
    reports.store.is_full = False
    assert await reports.written.get() == 1
    assert await reports.full.get() is False
    await reports.writer.close()


async def test_a_writer_with_a_full_disk_can_be_closed(reports: Reports) -> None:
    reports.store.is_full = True
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    await reports.full.get()
    await reports.writer.close()
    assert await reports.failed.get() == "the last writes are lost: no room"


async def test_a_disk_that_hangs_is_reported_until_it_continues(
    reports: Reports, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(module, "LONGEST_WRITE", 0.1)
    caplog.set_level("INFO")
    reports.store.gate.clear()
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    while not reports.writer.disk_hangs:  # noqa: ASYNC110 - no event reports it
        await asyncio.sleep(0.01)
    reports.store.gate.set()
    while reports.writer.disk_hangs:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    assert [record.message.partition(":")[0] for record in caplog.records] == ["disk hangs", "disk works again"]
    await reports.writer.close()


async def test_an_idle_writer_notices_that_the_files_are_deleted(
    reports: Reports, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    reports.writer.submit(StoreWrite(1, entries=(entry(1),)))
    await reports.written.get()
    (tmp_path / "data.mdb").unlink()
    assert await reports.failed.get() == f"{tmp_path}/data.mdb was deleted or replaced while the node runs"
    await reports.writer.close()


async def test_compaction_has_bounded_steps_with_writes_between(reports: Reports) -> None:
    last = 3 * COMPACTION_STEP
    reports.writer.submit(StoreWrite(1, entries=tuple(entry(index) for index in range(1, last + 1))))
    await reports.written.get()
    commits: list[tuple[int, int]] = []

    def submit_during_the_first_step() -> None:
        commits.append((reports.store.log_start().index, reports.store.last_index()))
        if len(commits) == 1:
            reports.writer.submit(StoreWrite(2, entries=(entry(last + 1),)))

    reports.store.meanwhile = submit_during_the_first_step
    reports.writer.compact(last - 1)
    await reports.written.get()
    assert commits[:2] == [(COMPACTION_STEP, last), (COMPACTION_STEP, last + 1)], "the write waited for one step only"
    while reports.store.log_start().index < last - 1:  # noqa: ASYNC110 - no event reports it
        await asyncio.sleep(0.001)
    await reports.writer.close()
    assert max(reports.store.steps) <= COMPACTION_STEP


async def test_a_compaction_that_fails_stops_the_node(reports: Reports) -> None:
    reports.writer.submit(StoreWrite(1, entries=(entry(1), entry(2))))
    await reports.written.get()
    reports.store.fails = True
    reports.writer.compact(1)
    assert await reports.failed.get() == "no space left on device"


async def test_writes_without_end_do_not_put_off_compaction(reports: Reports) -> None:
    store = reports.store
    last = 3 * COMPACTION_STEP
    store.write(StoreWrite(entries=tuple(entry(index) for index in range(1, last + 1))))
    numbers = itertools.count(last + 1)
    compacted = asyncio.Event()

    def press() -> None:
        if store.log_start().index == last - 1:
            compacted.set()
        elif store.last_index() < last + 100:
            index = next(numbers)
            reports.writer.submit(StoreWrite(index, entries=(entry(index),)))

    loop = asyncio.get_running_loop()
    store.meanwhile = lambda: loop.call_soon_threadsafe(press)
    press()
    reports.writer.compact(last - 1)
    await compacted.wait()
    assert store.last_index() < last + 20
    await reports.writer.close()


async def test_the_commit_file_follows_soon_and_at_once_on_closing(reports: Reports, monkeypatch) -> None:
    monkeypatch.setattr(module, "NOTE_INTERVAL", 3600)
    reports.writer.committed = Position(1, 1)
    reports.writer.submit(StoreWrite(1, entries=commands(1, 2)))
    await until(lambda: reports.store.commit_file.read() == Position(1, 1))
    reports.writer.committed = Position(2, 1)
    await reports.writer.close()
    assert reports.store.commit_file.read() == Position(2, 1)
