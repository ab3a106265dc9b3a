"""The core's view of the log: a durable store, with the recent entries in memory.

The core only reads the store. Its changes reach the store later, through StoreWrite effects, so the store lags behind.
:class:`RaftLog` therefore tracks the first and last index itself, and holds every entry in memory that is not durable
yet. It also keeps recent durable entries, spending a few MiB so that replication rarely has to read the disk.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import accumulate
from typing import Protocol

from pyraft_lite.core.entry import Entry, Position, fitting
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.settings import TRAILING_LOGS

MAX_RECENT_BYTES = 8 * 1024 * 1024
"""When the entries in memory exceed this size, the older half is evicted, as far as it is durable. The limit is about
two full messages (R17). Evicting half at a time avoids shifting the list on every write."""


class LogReader(Protocol):
    """Reads the durable log."""

    def log_start(self) -> Position:
        """Returns the position before the first entry. A snapshot must hold all entries up to it.

        Its term is 0 if the log was converted from a format that lacks it.
        """

    def last_index(self) -> int:
        """Returns the index of the last entry, or that of :meth:`log_start` if there are no entries."""

    def term(self, index: int) -> int | None:
        """Returns the term of the entry at ``index``, or None if the store has no such entry."""

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Returns the first entries of ``low..high`` (inclusive) whose sizes add up to at most ``max_bytes``, but at
        least one entry. It may return fewer than would fit.

        Raises:
            StorageError: an entry of this range is missing or damaged.
        """

    def configurations(self) -> Sequence[int]:
        """Returns the indexes of all configuration entries, in order. Does not read the whole log.

        Raises:
            StorageError: the indexes cannot be read.
        """


class RaftLog:
    """All entries after the snapshot, and some that the snapshot includes.

    Invariants:

    * ``first_index - 1 <= snapshot_index <= last_index``: the snapshot and the log leave no gap. ``RawNode`` restores
      this at startup, if a crash has interrupted the installation of a snapshot.
    * ``durable_index <= last_index``, and each entry of the log after ``durable_index`` is in memory.
    * An entry that is in memory is never read from the store, which may still hold a truncated entry at that index.

    Attributes:
        first_index: The first entry, or ``last_index + 1`` if the log is empty.
        last_index: The last entry, durable or not. If the log is empty, the last entry in the snapshot.
        durable_index: The last durable entry.
        snapshot_index, snapshot_term: The last entry in the snapshot; 0 without a snapshot.
    """

    def __init__(self, store: LogReader, snapshot_index: int = 0, snapshot_term: int = 0) -> None:
        self._store = store
        self._recent: list[Entry] = []  # all entries from _recent_from to last_index
        self._recent_bytes = 0
        # The sizes of the newest entries, up to last_index, so that count_trailing need not read them again.
        self._sizes: deque[int] = deque(maxlen=TRAILING_LOGS)
        self._writing: deque[list[int]] = deque()  # [seq, last index it makes durable] of each write in progress
        self.snapshot_index = snapshot_index
        self.snapshot_term = snapshot_term
        self.first_index = store.log_start().index + 1
        self.last_index = store.last_index()
        self.durable_index = self.last_index
        self._recent_from = self.last_index + 1

    @property
    def last_term(self) -> int:
        term = self.term(self.last_index)
        assert term is not None, "the last entry is neither compacted nor beyond the end"
        return term

    def term(self, index: int) -> int | None:
        """Returns the term of the entry at ``index``, or None if it is compacted or after the end.

        Index 0 has the term 0, but counts as compacted once there is a snapshot.

        Raises:
            StorageError: the store has lost the entry.
        """
        if index == self.snapshot_index:
            return self.snapshot_term
        if self._recent_from <= index <= self.last_index:
            return self._recent[index - self._recent_from].term
        if not self.first_index <= index <= self.last_index:
            return None
        term = self._store.term(index)
        if term is None:
            raise StorageError(
                f"entry {index} is missing in the log, which holds {self.first_index}..{self.last_index}"
            )
        return term

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Returns the first entries of ``low..high`` (inclusive): at least one, and not necessarily all that fit into
        ``max_bytes``.

        Raises:
            StorageError: an entry cannot be read.
        """
        if not self.first_index <= low <= high <= self.last_index:
            raise StorageError(
                f"entries {low}..{high} are not in the log, which holds {self.first_index}..{self.last_index}"
            )
        recent_from = self._recent_from
        if low < recent_from:
            return self._store.entries(low, min(high, recent_from - 1), max_bytes)
        chosen = self._recent[low - recent_from : high + 1 - recent_from]
        return fitting(chosen, max_bytes) if self._recent_bytes > max_bytes else chosen

    def count_trailing(self, max_bytes: int) -> int:
        """Returns how many of the newest entries fit into ``max_bytes``, at most ``TRAILING_LOGS``.

        Raises:
            StorageError: an entry cannot be read.
        """
        sizes, length = self._sizes, self.last_index + 1 - self.first_index
        total = sum(sizes)
        # Sizes are missing after a restart or a truncation, so read as many as the result depends on.
        while len(sizes) < min(length, TRAILING_LOGS) and total <= max_bytes:
            index = self.last_index - len(sizes)
            sizes.appendleft(self.entries(index, index, 0)[0].size)
            total += sizes[0]
        return min(bisect_right(list(accumulate(reversed(sizes))), max_bytes), length)

    def append(self, entries: Sequence[Entry], seq: int) -> None:
        """Appends entries, which the write ``seq`` will make durable."""
        self._recent += entries
        sizes = [entry.size for entry in entries]
        self._sizes += sizes
        self._recent_bytes += sum(sizes)
        self.last_index = entries[-1].index
        self._writing.append([seq, self.last_index])

    def truncate(self, from_index: int) -> None:
        """Removes the entries from ``from_index`` on."""
        keep = max(from_index - self._recent_from, 0)
        self._recent_bytes -= _size(self._recent[keep:])
        del self._recent[keep:]
        for _ in range(min(self.last_index + 1 - from_index, len(self._sizes))):
            self._sizes.pop()
        self._recent_from = min(self._recent_from, from_index)
        self.last_index = from_index - 1
        self.durable_index = min(self.durable_index, self.last_index)
        # A write in progress may hold entries that were just removed. Suppose that it holds 5 to 9, and we replace them
        # from 7 on. When it finishes, the new entries 7 to 9 are not durable yet, so it may only count up to 6.
        for write in self._writing:
            write[1] = min(write[1], self.last_index)

    def compact(self, to_index: int) -> None:
        """Removes the entries up to and including ``to_index``."""
        self._evict(to_index + 1 - self._recent_from)
        self.first_index = to_index + 1

    def set_snapshot(self, index: int, term: int) -> None:
        self.snapshot_index, self.snapshot_term = index, term

    def drop(self, snapshot_index: int, snapshot_term: int) -> None:
        """Removes all entries. The log now begins after this snapshot."""
        self._recent.clear()
        self._sizes.clear()
        self._recent_bytes = 0
        self._writing.clear()
        self.set_snapshot(snapshot_index, snapshot_term)
        self.first_index = self._recent_from = snapshot_index + 1
        self.last_index = self.durable_index = snapshot_index

    def written(self, seq: int) -> None:
        """Advances the durable index: the write ``seq`` and all before it are durable."""
        while self._writing and self._writing[0][0] <= seq:
            self.durable_index = max(self.durable_index, self._writing.popleft()[1])
        if self._recent_bytes > MAX_RECENT_BYTES:
            self._evict(min(len(self._recent) // 2, self.durable_index + 1 - self._recent_from))

    def _evict(self, count: int) -> None:
        """Removes the ``count`` oldest entries from memory, if ``count`` is positive."""
        if count > 0:
            self._recent_bytes -= _size(self._recent[:count])
            del self._recent[:count]
            self._recent_from += count


def _size(entries: Sequence[Entry]) -> int:
    return sum([entry.size for entry in entries])
