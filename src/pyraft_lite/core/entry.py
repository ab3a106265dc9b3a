"""The entries of the log, and the limits on their size.

The fields and types are those of hashicorp/raft, so that both implementations can share a log. Sizes are upper bounds
rather than exact, so that the core can fill a message without encoding it.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from pyraft_lite.core.errors import CommandTooLargeError
from pyraft_lite.core.settings import MAX_MESSAGE_BYTES

NANOSECONDS = 1_000_000_000
"""Nanoseconds per second."""

CLOCK_TOLERANCE_SECONDS = 3.0
"""Two clocks, or a clock and the log's time, count as disagreeing if they differ by more than this (R32). Synchronized
clocks stay far below it."""

ZERO_TIME = -62_135_596_800 * NANOSECONDS
"""Go's zero ``time.Time`` (year 1) in nanoseconds since the Unix epoch. Bootstrap entries have this time."""

ENTRY_OVERHEAD_BYTES = 64
"""An upper bound on the encoded size of an entry without its data and extensions."""


class EntryType(IntEnum):
    """The type of an entry. Only commands are applied to the state machine.

    The numbers are those of hashicorp/raft. They are part of the wire format and of the disk format.
    """

    COMMAND = 0
    NOOP = 1
    ADD_PEER_DEPRECATED = 2
    REMOVE_PEER_DEPRECATED = 3
    BARRIER = 4
    CONFIGURATION = 5


class Position(NamedTuple):
    """The index and term of an entry. ``Position(0, 0)`` is before the first entry."""

    index: int = 0  # type: ignore[assignment]  # hides tuple.index, as Entry does
    term: int = 0


class Entry(NamedTuple):
    """One entry of the replicated log.

    Entries are named tuples, because Python creates those faster than dataclasses.

    Attributes:
        index: The position in the log, starting at 1.
        term: The term of the leader that created the entry.
        type: The kind of entry. A state machine receives only commands.
        data: The command, or the encoded configuration.
        extensions: Additional bytes for the state machine, like ``Log.Extensions`` in hashicorp/raft.
        appended_at: The time at which the leader appended the entry, in nanoseconds since the Unix epoch. It never
            decreases along the log, except under a leader on hashicorp/raft, and in old data.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs
    term: int
    type: EntryType
    data: bytes = b""
    extensions: bytes = b""
    appended_at: int = 0

    @property
    def size(self) -> int:
        """An upper bound on the encoded size of the entry, in bytes."""
        return len(self.data) + len(self.extensions) + ENTRY_OVERHEAD_BYTES


def fitting(entries: Sequence[Entry], max_bytes: int) -> Sequence[Entry]:
    """Returns the first entries whose sizes add up to at most ``max_bytes``, but at least one entry."""
    for count, entry in enumerate(entries):
        max_bytes -= entry.size
        if max_bytes < 0:
            return entries[: max(count, 1)]
    return entries


def check_size(size: int) -> None:
    """Checks that an entry with this :attr:`Entry.size` fits into a message to a peer (R17).

    Raises:
        CommandTooLargeError: the entry is too large.
    """
    if size > MAX_MESSAGE_BYTES:
        text = f"a command of {size} bytes does not fit into a message: the limit is {MAX_MESSAGE_BYTES}"
        raise CommandTooLargeError(text)
