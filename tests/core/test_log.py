"""The log: entries in memory, durable entries, and reads from the store."""

import random
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile

import pytest

from pyraft_lite.core import log as log_module
from pyraft_lite.core.effects import StoreWrite
from pyraft_lite.core.entry import Entry, EntryType, Position
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.log import MAX_RECENT_BYTES, RaftLog
from tests.core.driver import DictStore, commands

PLENTY = 10**9
LARGE = bytes(MAX_RECENT_BYTES // 32)


def indexes(log: RaftLog, low: int, high: int, max_bytes: int = PLENTY) -> list[int]:
    return [entry.index for entry in log.entries(low, high, max_bytes)]


def test_an_empty_log_begins_after_the_snapshot() -> None:
    store = DictStore()
    store.compact(Position(7, 3))
    log = RaftLog(store, 7, 3)
    assert (log.first_index, log.last_index, log.durable_index, log.last_term) == (8, 7, 7, 3)


def test_an_empty_log_without_a_snapshot_ends_at_index_0_of_term_0() -> None:
    log = RaftLog(DictStore())
    assert (log.first_index, log.last_index, log.last_term) == (1, 0, 0)


def test_a_log_is_read_from_the_store_and_is_durable() -> None:
    log = RaftLog(DictStore(commands(3, 1, 1, 2)))
    assert (log.first_index, log.last_index, log.durable_index, log.last_term) == (3, 5, 5, 2)
    assert indexes(log, 3, 5) == [3, 4, 5]


def test_the_terms_of_the_snapshot_and_of_all_entries_are_known() -> None:
    log = RaftLog(DictStore(commands(6, 3, 4)), 5, 3)
    log.append(commands(8, 5), 1)
    assert [log.term(index) for index in range(4, 10)] == [None, 3, 3, 4, 5, None]


def test_appended_entries_are_durable_when_their_write_is() -> None:
    log = RaftLog(DictStore())
    log.append(commands(1, 1, 1), 1)
    log.append(commands(3, 1), 2)
    assert (log.last_index, log.durable_index) == (3, 0)
    log.written(1)
    assert log.durable_index == 2
    log.written(2)
    assert log.durable_index == 3


def test_a_later_write_makes_all_earlier_ones_durable() -> None:
    log = RaftLog(DictStore())
    log.append(commands(1, 1), 1)
    log.append(commands(2, 1), 2)
    log.written(2)
    assert log.durable_index == 2


def test_a_write_without_entries_makes_nothing_more_durable() -> None:
    log = RaftLog(DictStore())
    log.append(commands(1, 1), 2)
    log.written(1)
    assert log.durable_index == 0


def test_entries_truncated_before_their_write_never_count_as_durable() -> None:
    log = RaftLog(DictStore(commands(1, 1)))
    log.append(commands(2, 1, 1, 1), 1)
    log.truncate(3)
    log.append(commands(3, 2, 2, 2), 2)
    log.written(1)
    assert log.durable_index == 2, "3 and 4 are other entries by now"
    log.written(2)
    assert log.durable_index == 5


def test_truncated_entries_are_no_longer_durable() -> None:
    log = RaftLog(DictStore(commands(1, 1, 1, 1)))
    log.truncate(2)
    log.append(commands(2, 2, 2), 1)
    assert log.durable_index == 1
    assert [log.term(index) for index in (1, 2, 3)] == [1, 2, 2], "though the store has the old ones still"


def test_a_truncated_entry_is_not_read_from_the_store() -> None:
    log = RaftLog(DictStore(commands(1, 1, 1, 1)))
    log.truncate(2)
    assert log.term(2) is None
    with pytest.raises(StorageError, match=r"entries 2\.\.3 are not in the log, which holds 1\.\.1"):
        log.entries(2, 3, PLENTY)


def test_where_store_and_memory_meet_the_first_part_is_read() -> None:
    log = RaftLog(DictStore(commands(1, 1, 1)))
    log.append(commands(3, 1, 1), 1)
    assert indexes(log, 1, 4) == [1, 2]
    assert indexes(log, 2, 2) == [2]
    assert indexes(log, 3, 4) == [3, 4]


@pytest.mark.parametrize("in_memory", [True, False])
def test_reads_return_at_least_one_entry(in_memory: bool) -> None:
    entries = commands(1, 1, 1, 1)
    log = RaftLog(DictStore(() if in_memory else entries))
    if in_memory:
        log.append(entries, 1)
    size = entries[0].size
    assert indexes(log, 1, 3, 2 * size) == [1, 2]
    assert indexes(log, 1, 3, 2 * size - 1) == [1]
    assert indexes(log, 1, 3, 1) == [1]


@pytest.mark.parametrize(("low", "high"), [(0, 1), (2, 1), (1, 9)])
def test_a_range_that_is_not_in_the_log_is_an_error(low: int, high: int) -> None:
    with pytest.raises(StorageError, match=f"entries {low}..{high} are not in the log"):
        RaftLog(DictStore(commands(1, 1, 1))).entries(low, high, PLENTY)


def test_an_entry_that_the_store_lost_is_an_error_and_not_taken_for_compacted() -> None:
    store = DictStore(commands(1, 1, 1))
    log = RaftLog(store)
    del store.log[2]
    with pytest.raises(StorageError, match=r"entry 2 is missing in the log, which holds 1\.\.2"):
        _ = log.last_term
    with pytest.raises(StorageError, match="entry 2 is missing"):
        log.term(2)


def test_compaction_forgets_the_beginning() -> None:
    log = RaftLog(DictStore(commands(1, 1, 1)))
    log.append(commands(3, 1, 1), 1)
    log.set_snapshot(4, 1)
    log.compact(3)
    assert (log.first_index, log.last_index) == (4, 4)
    assert [log.term(index) for index in (2, 3, 4)] == [None, None, 1]
    with pytest.raises(StorageError):
        log.entries(3, 4, PLENTY)


def test_dropping_begins_a_new_log_and_earlier_writes_count_no_more() -> None:
    log = RaftLog(DictStore(commands(1, 1)))
    log.append(commands(2, 1, 1), 1)
    log.drop(9, 3)
    assert (log.first_index, log.last_index, log.durable_index, log.last_term) == (10, 9, 9, 3)
    log.append(commands(10, 4), 2)
    log.written(1)
    assert log.durable_index == 9
    log.written(2)
    assert log.durable_index == 10


def filled(count: int, data: bytes = b"") -> tuple[DictStore, RaftLog]:
    """A store and a log with so many entries, all durable."""
    store = DictStore()
    log = RaftLog(store)
    entries = [entry._replace(data=data) for entry in commands(1, *[1] * count)]
    log.append(entries, 1)
    store.log = {entry.index: entry for entry in entries}
    log.written(1)
    return store, log


def held(store: DictStore, log: RaftLog) -> list[int]:
    """Returns the entries that the log can read without its store."""
    store.log = {}
    found = []
    for index in range(log.first_index, log.last_index + 1):
        with suppress(StorageError):
            log.term(index)
            found.append(index)
    return found


def test_memory_keeps_the_newer_half_of_too_many_entries() -> None:
    store, log = filled(40, LARGE)
    assert indexes(log, 1, 30) == list(range(1, 21))
    assert held(store, log) == list(range(21, 41))


def test_memory_keeps_everything_up_to_the_limit() -> None:
    store, log = filled(30, LARGE)
    assert held(store, log) == list(range(1, 31))


def test_entries_stay_in_memory_until_they_are_durable() -> None:
    store = DictStore()
    log = RaftLog(store)
    log.append(commands(1, *[1] * 10), 1)
    log.append([entry._replace(data=LARGE) for entry in commands(11, *[1] * 40)], 2)
    log.written(1)
    assert held(store, log) == list(range(11, 51))


def test_truncated_and_compacted_entries_use_no_memory() -> None:
    store, log = filled(30, LARGE)
    log.truncate(11)
    log.compact(5)
    log.append([entry._replace(data=LARGE) for entry in commands(11, *[2] * 20)], 2)
    log.written(2)
    assert held(store, log) == list(range(6, 31))


@pytest.mark.parametrize(
    "begin_anew", [lambda log: log.truncate(11), lambda log: log.drop(10, 1), lambda log: log.drop(100, 1)]
)
def test_memory_stays_bounded_after_a_truncation_of_entries_on_disk(
    begin_anew: Callable[[RaftLog], None],
) -> None:
    store = DictStore(commands(1, *[1] * 20))
    log = RaftLog(store)
    begin_anew(log)
    first = log.last_index + 1
    log.append([entry._replace(data=LARGE) for entry in commands(first, *[2] * 40)], 1)
    log.written(1)
    assert held(store, log) == list(range(first + 20, first + 40))


@pytest.mark.parametrize("seed", range(20))
def test_trailing_entries_are_counted_after_any_changes_and_restarts(seed, monkeypatch):
    monkeypatch.setattr(log_module, "TRAILING_LOGS", 8)
    rng, store = random.Random(seed), DictStore()
    log = RaftLog(store)
    for seq in range(200):
        index = rng.randint(log.first_index, log.last_index + 1)
        match rng.choice(["append"] * 12 + ["truncate", "compact", "restart", "restart", "drop"]):
            case "append":
                entry = Entry(log.last_index + 1, 1, EntryType.COMMAND, bytes(rng.choice([0, 36, 936])))
                log.append([entry], seq)
                store.log[entry.index] = entry
            case "truncate":
                log.truncate(index)
                store.log = {at: entry for at, entry in store.log.items() if at < index}
            case "compact":
                log.compact(index - 1)
                store.compact(Position(index - 1))
            case "restart":
                log = RaftLog(store)
            case "drop":
                store.compact(Position(log.last_index + 3))
                log.drop(log.last_index + 3, 1)
        if rng.random() < 0.5:
            limit = rng.choice([0, 100, 1100, 3000, PLENTY])
            newest = [store.log[at].size for at in sorted(store.log, reverse=True)][:8]
            assert log.count_trailing(limit) == max(n for n in range(len(newest) + 1) if sum(newest[:n]) <= limit)


@pytest.mark.parametrize("seed", range(20))
def test_the_log_matches_a_model_although_its_store_lags(seed, monkeypatch):
    """An entry is durable exactly if the store has that very entry, and all before it."""
    monkeypatch.setattr(log_module, "MAX_RECENT_BYTES", 5 * commands(1, 1)[0].size)
    rng, store = random.Random(seed), DictStore()
    log, model, unwritten = RaftLog(store), {}, []
    for seq in range(1, 200):
        first = log.last_index + 1
        match rng.choice(["append"] * 3 + ["write"] * 3 + ["truncate", "drop"]):
            case "append":
                entries = commands(first, *[seq] * rng.randint(1, 4))
                log.append(entries, seq)
                model |= {entry.index: entry for entry in entries}
                unwritten.append(StoreWrite(seq, entries=entries))
            case "write" if unwritten:
                store.write(write := unwritten.pop(0))
                log.written(write.seq)
            case "truncate":
                index = rng.randint(log.first_index, first)
                log.truncate(index)
                model = {at: entry for at, entry in model.items() if at < index}
                unwritten.append(StoreWrite(seq, truncate_from=index))
            case "drop":
                start = Position(rng.randint(log.first_index, first + 2), seq)
                log.drop(*start)
                model = {}
                unwritten.append(StoreWrite(seq, truncate_from=start.index + 1, log_start=start))
        assert {at: log.entries(at, at, 0)[0] for at in range(log.first_index, log.last_index + 1)} == model
        stored = takewhile(lambda at, model=model: store.log.get(at) is model[at], model)
        assert log.durable_index == max(stored, default=log.first_index - 1)
        assert log._recent_bytes == sum(entry.size for entry in log._recent)
