"""The contract of JournaledStore."""

import itertools
import random
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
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
from pyraft_lite.core.errors import DamagedError, StorageError
from pyraft_lite.core.recovery import Recovery
from pyraft_lite.storage import JournaledStore, database_file
from pyraft_lite.storage.journal import BLOCK_BYTES, JOURNAL_BYTES
from pyraft_lite.storage.journaled_store import RESERVE_BYTES
from tests.storage.store_model import Model, all_entries, commands, random_write, state, writes
from tests.support.sizes import size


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
    three = 3 * (ENTRY_OVERHEAD_BYTES + 1)
    for max_bytes, last in ((three, 5), (three - 1, 4), (0, 3)):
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


@pytest.mark.parametrize("seed", range(size(3, 50)))
def test_the_journal_and_the_database_read_as_one_store(tmp_path: Path, seed: int) -> None:
    """Most writes are small, and change only the entries or only the hard state, so they pile up in the journal."""
    chance, model, store = random.Random(seed), Model(), JournaledStore(tmp_path, "A")
    for term in range(1, 120):
        last = model.last_index
        match chance.choice(["vote"] * 3 + ["append"] * 6 + ["any", "restart"]):
            case "vote":
                write = StoreWrite(hard_state=HardState(term, "b:1", is_catching_up=chance.random() < 0.1))
            case "append":
                write = StoreWrite(entries=commands(last + 1, last + chance.randint(1, 4), term))
            case "any":
                write = random_write(chance, model)
            case "restart":
                store.close()
                store, write = JournaledStore(tmp_path, "A"), None
        if write:
            store.write(write)
            model.write(write)
        assert state(store) == model.state()
        if model.entries:
            low, high = sorted(chance.choices(range(len(model.entries))[-30:], k=2))
            wanted, limit = model.entries[low : high + 1], chance.choice([0, 200, 1 << 30])
            found = store.entries(wanted[0].index, wanted[-1].index, limit)
            assert [*found] == wanted[: max(len(found), 1)]
            assert len(found) == 1 or sum(entry.size for entry in found) <= limit
    store.close()


def test_the_log_may_start_far_beyond_its_previous_end(store: JournaledStore) -> None:
    store.write(StoreWrite(log_start=Position(2**60, 1)))
    assert store.last_index() == 2**60


def test_small_writes_continue_when_the_journal_is_full(tmp_path: Path) -> None:
    entries = commands(1, JOURNAL_BYTES // BLOCK_BYTES + 1)
    with closing(JournaledStore(tmp_path, "A")) as store:
        for entry in entries:
            store.write(StoreWrite(entries=(entry,)))
    with closing(JournaledStore(tmp_path, "A")) as store:
        assert all_entries(store) == [*entries]


@pytest.mark.parametrize("write", [StoreWrite(entries=commands(1, 1)), StoreWrite(hard_state=HardState(2, "b:1"))])
def test_a_start_moves_each_kind_of_write_from_the_journal_to_the_database(tmp_path: Path, write: StoreWrite) -> None:
    """After a failed write, the journal's record may exist only in the page cache (R18)."""
    with closing(JournaledStore(tmp_path, "A")) as store:
        store.write(write)
        expected = state(store)
    JournaledStore(tmp_path, "A").close()
    (tmp_path / "journal").write_bytes(bytes(JOURNAL_BYTES))
    with closing(JournaledStore(tmp_path, "A")) as store:
        assert state(store) == expected


def test_a_new_node_does_not_forget_its_first_vote_with_its_journal(tmp_path: Path) -> None:
    with closing(JournaledStore(tmp_path, "A")) as store:
        store.write(StoreWrite(hard_state=HardState(2, "b:1")))
    (tmp_path / "journal").unlink()
    with pytest.raises(DamagedError, match="journal is missing"):
        JournaledStore(tmp_path, "A")


def test_a_recovery_replaces_all_configurations_and_outlasts_later_writes(tmp_path: Path) -> None:
    old, recovery = Entry(1, 1, EntryType.CONFIGURATION, b"old"), Recovery(Position(2, 1), "before")
    with closing(JournaledStore(tmp_path, "A")) as store:
        store.write(StoreWrite(entries=(old, *commands(2, 2))))  # Only the journal has it.
        store.replace_configurations(b"new", recovery)
        store.write(StoreWrite(truncate_from=2))
    with closing(JournaledStore(tmp_path, "A")) as store:
        assert (all_entries(store), store.recovery) == ([old._replace(data=b"new")], recovery)


def test_the_reserve_grows_with_the_log_while_the_disk_can_spare_it(store: JournaledStore) -> None:
    file = store.directory / "data.mdb"
    assert store.has_room(may_grow=lambda: False), "a small file grows in any case"
    assert file.stat().st_size > RESERVE_BYTES
    store.write(StoreWrite(entries=(Entry(1, 1, EntryType.COMMAND, bytes(2 * RESERVE_BYTES)),)))
    assert not store.has_room(may_grow=lambda: False)
    assert store.has_room(may_grow=lambda: False, needs_reserve=False)
    assert store.has_room()
    assert store.has_room(may_grow=lambda: False), "the reserve is complete"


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
