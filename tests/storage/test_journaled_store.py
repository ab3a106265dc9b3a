"""The contract of JournaledStore."""

import itertools
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from pyraft_lite.core import HardState
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import ENTRY_OVERHEAD_BYTES, ZERO_TIME, Entry, EntryType, Position
from pyraft_lite.core.errors import StorageError
from pyraft_lite.storage import JournaledStore, database_file
from tests.storage.store_model import Model, commands, state, writes


@pytest.fixture(scope="module", autouse=True)
def check_databases_here() -> Iterator[None]:
    """Saves a process for each start."""
    with patch.object(database_file, "_rewrite_in_child", return_value=None):
        yield


@pytest.fixture
def store(tmp_path: Path) -> Iterator[JournaledStore]:
    store = JournaledStore(tmp_path, "A")
    yield store
    store.close()


def test_a_new_store_is_empty(store: JournaledStore) -> None:
    assert state(store) == (Position(), 0, [], HardState(), [])
    assert store.has_room()


def test_entries_are_read_as_they_were_written(store: JournaledStore) -> None:
    entries = (
        Entry(1, 1, EntryType.CONFIGURATION, b"configuration", appended_at=ZERO_TIME),
        Entry(2, 2, EntryType.NOOP, appended_at=1_795_426_370_438_354_913),
        Entry(3, 2, EntryType.COMMAND, b"data", b"extensions"),
        Entry(4, 2**63, EntryType.BARRIER, b"", b"only extensions", -1),
        Entry(5, 2**63, EntryType.COMMAND, bytes(range(256)) * 500),
    )
    for entry in entries:
        store.write(StoreWrite(entries=(entry,)))
    assert state(store) == (Position(), 5, [*entries], HardState(), [1])
    assert [store.term(index) for index in range(7)] == [None, 1, 2, 2, 2**63, 2**63, None]


def test_reads_return_at_least_one_entry(store: JournaledStore) -> None:
    store.write(StoreWrite(entries=commands(1, 9)))
    size = ENTRY_OVERHEAD_BYTES + 1
    for max_bytes, last in ((3 * size, 5), (3 * size - 1, 4), (0, 3)):
        assert [*store.entries(3, 9, max_bytes)] == [*commands(3, last)]


@pytest.mark.parametrize(("low", "high"), [(2, 4), (8, 9), (7, 10), (10, 12)])
def test_entries_outside_of_the_log_are_an_error(store: JournaledStore, low: int, high: int) -> None:
    store.write(StoreWrite(log_start=Position(3, 1), entries=commands(4, 6)))
    store.write(StoreWrite(entries=commands(7, 8)))
    with pytest.raises(StorageError, match="missing"):
        store.entries(low, high, 1 << 30)


@pytest.mark.parametrize("entries", [commands(5, 7), commands(7, 7), commands(6, 6) + commands(8, 8)])
def test_a_gap_or_an_overlap_is_refused(store: JournaledStore, entries: tuple[Entry, ...]) -> None:
    store.write(StoreWrite(entries=commands(1, 5)))
    before = state(store)
    with pytest.raises(ValueError, match=r"entry . does not continue the log: . should be next"):
        store.write(StoreWrite(hard_state=HardState(9), entries=entries))
    assert state(store) == before


def test_a_reader_sees_all_entries_during_writes(store: JournaledStore) -> None:
    store.write(StoreWrite(entries=commands(1, 10)))
    stop = threading.Event()

    rounds = 0

    def read() -> None:
        nonlocal rounds
        while not stop.is_set():
            last = store.last_index()
            assert [store.term(index) for index in (5, last)] == [1, 1]
            assert store.entries(last - 5, last, 1 << 30)[0] == commands(last - 5, last)[0]
            rounds += 1

    with ThreadPoolExecutor() as pool:
        reader = pool.submit(read)
        try:
            for last in itertools.count(10):
                if reader.done() or (last >= 300 and rounds > 10):
                    break
                store.write(
                    StoreWrite(
                        log_start=Position(4, 1) if last % 10 == 0 else None, entries=commands(last + 1, last + 1)
                    )
                )
        finally:
            stop.set()
        reader.result()


class StoreAgainstModel(RuleBasedStateMachine):
    """After any sequence of writes, restarts and crashes, the store equals the model."""

    def __init__(self) -> None:
        super().__init__()
        self.model = Model()
        self.directory = TemporaryDirectory()
        self.open()

    def open(self) -> None:
        self.store = JournaledStore(Path(self.directory.name), "A")

    @rule(data=st.data())
    def write(self, data: st.DataObject) -> None:
        write = data.draw(writes(self.model))
        self.store.write(write)
        self.model.write(write)

    @rule(size=st.sampled_from([10, 3000]))
    def append(self, size: int) -> None:
        entry = Entry(self.model.last_index + 1, 1, EntryType.COMMAND, bytes(size))
        self.store.write(StoreWrite(entries=(entry,)))
        self.model.write(StoreWrite(entries=(entry,)))

    @rule()
    def restart(self) -> None:
        self.store.close()
        self.open()

    @rule()
    def crash(self) -> None:
        found = TemporaryDirectory()
        shutil.copytree(self.directory.name, found.name, dirs_exist_ok=True)
        self.teardown()
        self.directory = found
        self.open()

    @invariant()
    def holds_the_same(self) -> None:
        assert state(self.store) == self.model.state()
        start, last = self.model.start.index, self.model.last_index
        terms = [None, *(entry.term for entry in self.model.entries), None]
        assert [self.store.term(index) for index in range(start, last + 2)] == terms

    def teardown(self) -> None:
        self.store.close()
        self.directory.cleanup()


TestStoreAgainstModel = StoreAgainstModel.TestCase
TestStoreAgainstModel.settings = settings(max_examples=5, stateful_step_count=25)
