"""The names of a history's files.

    owner                          the disk id, and the release of the class that ran last
    <term>-<index>-<time>/         a base: hard links to the files of a snapshot, and a ``reason``
    0-0-<time>/                    the empty state of a new cluster, which has only a ``reason``
    <first>-<last>.entries         a *segment*: ``blocks`` of consecutive entries
    <first>.entries                the segment that still grows

An export has them under ``history/``, ahead of an ordinary backup. There, the files of bases have the suffix ``.base``,
so that no release can mistake one for the snapshot of a truncated backup. Under ``leaders/``, an export has
segments with the blocks that the other members wrote as leaders, without the data of the entries.
"""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

FOLDER = "history"
LEADERS_FOLDER = "leaders"
EXPORTED_SUFFIX = ".base"
SNAPSHOT_FILES = ("meta.json", "state.bin")

BASE_NAME = re.compile(r"[0-9]+-[0-9]+-[0-9]{5,}")  # Not a date, which a user's own folder may have as its name.
SEGMENT_NAME = re.compile(r"([0-9]{20})(?:-([0-9]{20}))?\.entries")

BEFORE_CHANGE = "the last before a change of code"


class Base(NamedTuple):
    """A state at which a replay can start. Its name is the id of the snapshot."""

    name: str
    size: int
    reason: str

    @property
    def last(self) -> int:
        """The last entry that it includes."""
        return int(self.name.split("-")[1])

    @property
    def time(self) -> float:
        """The Unix time at which it was taken."""
        return int(self.name.split("-")[2]) / 1000


class Segment(NamedTuple):
    """A file of entries."""

    first: int
    last: int
    size: int
    is_sealed: bool = True

    @property
    def name(self) -> str:
        if self.is_sealed:
            return f"{self.first:020}-{self.last:020}.entries"
        return f"{self.first:020}.entries"


def folders_in(directory: Path) -> tuple[Path, Path]:
    """Returns where a node keeps its history: normally, and if its snapshots have their own volume."""
    return directory / FOLDER, directory / "snapshots" / FOLDER


def in_order(bases: Iterable[Base]) -> list[Base]:
    """Returns bases with the oldest first."""
    return sorted(bases, key=lambda base: (base.last, base.time))


def oldest_unbroken(bases: Sequence[Base], segments: Sequence[Segment], end: int) -> Base | None:
    """Returns the oldest base after which no entry up to ``end`` is missing."""
    missing = end
    for segment in reversed(segments):
        if segment.first <= missing <= segment.last:
            missing = segment.first - 1
    return next((base for base in bases if base.last >= missing), None)
