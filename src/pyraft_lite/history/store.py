"""Writes the files of a history.

Blocks are not synced, since that would compete with the log for the disk. After a crash, the store cuts off a torn
block, and the recorder copies the missing entries from the log.
"""

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

from pyraft_lite.history.blocks import intact_part
from pyraft_lite.history.layout import BASE_NAME, SEGMENT_NAME, SNAPSHOT_FILES, Base, Segment, in_order
from pyraft_lite.storage.backups import open_backup
from pyraft_lite.storage.files import make_directory, rename, sync_directory, sync_file, write_file
from pyraft_lite.storage.snapshots import DamagedSnapshotError

SEGMENT_BYTES = 2 * 1024 * 1024
"""The size at which a segment is sealed. A start reads only the one that is not."""

_OWNER = re.compile(r"([\w-]*) ([0-9a-f]{16})\n")


class HistoryStore:
    """A history's folder. One thread at a time may use it. After an OSError, open it again.

    Args:
        disk_id: Identifies the node's log. The history of a different log is deleted: its indexes mean something else.
        last_index: The end of that log.

    Attributes:
        bases, segments: The oldest first.
        release: The release that was noted last; "" if there is none.
    """

    def __init__(self, path: Path, disk_id: str, last_index: int) -> None:
        self.path, self._disk_id = path, disk_id
        self.bases: list[Base] = []
        self.segments: list[Segment] = []
        self.release = ""
        self._deleted = 0  # The last entry that was deleted to make room. It must not be recorded again.
        make_directory(path)
        for each in sorted(path.iterdir()):
            self._load(each)
        self.bases = in_order(self.bases)
        owner = _OWNER.fullmatch(_read_text(path / "owner"))
        if owner and owner[1] == disk_id:
            self.release = owner[2]
        elif owner or self.end > last_index:
            delete_history(path)
            make_directory(path)
            self.bases, self.segments = [], []

    def _load(self, path: Path) -> None:
        if found := SEGMENT_NAME.fullmatch(path.name):
            if found[2]:
                self.segments.append(Segment(int(found[1]), int(found[2]), path.stat().st_size))
            else:
                self._load_intact_part(path, int(found[1]), is_sealed=False)
        elif BASE_NAME.fullmatch(path.name):
            self.bases.append(_describe_base(path))
        elif BASE_NAME.fullmatch(path.stem):  # Unfinished.
            shutil.rmtree(path, ignore_errors=True)

    def _load_intact_part(self, path: Path, first: int, *, is_sealed: bool) -> None:
        segment = Segment(first, *intact_part(path.read_bytes(), first), is_sealed)
        if not segment.size:
            path.unlink()
            return
        if segment.size < path.stat().st_size:
            os.truncate(path, segment.size)
        path.rename(self.path / segment.name)
        self.segments.append(segment)

    @property
    def end(self) -> int:
        """The entry after which the history continues."""
        oldest = self.bases[0].last if self.bases else 0
        written = self.segments[-1].last if self.segments else 0
        return max(oldest, written, self._deleted)

    @property
    def size(self) -> int:
        return sum(each.size for each in self.bases) + sum(each.size for each in self.segments)

    def note_release(self, release: str) -> None:
        write_file(self.path / "owner.new", [f"{self._disk_id} {release}\n".encode()])
        rename(self.path / "owner.new", self.path / "owner")
        self.release = release

    def append(self, first: int, last: int, block: bytes) -> None:
        if self.segments and (first != self.segments[-1].last + 1 or self.segments[-1].size >= SEGMENT_BYTES):
            self.seal()
        if not self.segments or self.segments[-1].is_sealed:
            self.segments.append(Segment(first, first - 1, 0, is_sealed=False))
            (self.path / self.segments[-1].name).touch(0o600)
            sync_directory(self.path)
        segment = self.segments[-1]
        with (self.path / segment.name).open("r+b") as file:  # Fails if someone has deleted it.
            file.seek(segment.size)
            file.write(block)
        self.segments[-1] = segment._replace(last=last, size=segment.size + len(block))

    def seal(self) -> None:
        """Completes the last segment. It becomes durable first, since its new name vouches for its contents."""
        if not self.segments or self.segments[-1].is_sealed:
            return
        path, sealed = self.path / self.segments[-1].name, self.segments[-1]._replace(is_sealed=True)
        with path.open("rb") as file:
            sync_file(file.fileno())
        rename(path, self.path / sealed.name)
        self.segments[-1] = sealed

    def add_base(self, name: str, snapshot: Path | None, reason: str) -> None:
        """Keeps a snapshot, or the empty state. That takes no space until the node deletes the snapshot."""
        path = self.path / name
        if not path.exists():
            unfinished = path.with_suffix(".tmp")
            unfinished.mkdir(0o700)
            if snapshot is not None:
                for file in SNAPSHOT_FILES:
                    _link(snapshot / file, unfinished / file)
            sync_directory(unfinished)
            rename(unfinished, path)
        (path / "reason").write_text(reason, "utf-8")
        self.bases = in_order([*(each for each in self.bases if each.name != name), _describe_base(path)])

    def delete(self, part: Base | Segment) -> None:
        path = self.path / part.name
        if isinstance(part, Segment):
            self.segments.remove(part)
            self._deleted = max(self._deleted, part.last) if self.bases else 0
            path.unlink(missing_ok=True)
            return
        self.bases.remove(part)
        if not self.bases:  # A history that starts over needs those entries.
            self._deleted = 0
        with suppress(FileNotFoundError):
            shutil.rmtree(path)  # Unlike a rename, this needs no free space.

    def drop_corrupt(self) -> None:
        """Reads all files, and deletes what a replay could not use."""
        segments, self.segments = self.segments, []
        for segment in segments:
            with suppress(FileNotFoundError):
                self._load_intact_part(self.path / segment.name, segment.first, is_sealed=segment.is_sealed)
        for base in [*self.bases]:
            if base.last and _is_corrupt(self.path / base.name):
                self.delete(base)


def delete_history(path: Path) -> None:
    """Deletes the files of a history, and no others."""
    for each in [*path.glob("*")]:
        if BASE_NAME.fullmatch(each.stem):
            shutil.rmtree(each)
        elif SEGMENT_NAME.fullmatch(each.name):
            each.unlink()
    with suppress(OSError):  # The folder may be missing, or be a mount point.
        (path / "owner").unlink(missing_ok=True)
        path.rmdir()


def _is_corrupt(snapshot: Path) -> bool:
    if not all((snapshot / file).exists() for file in SNAPSHOT_FILES):
        return True
    try:
        with open_backup(snapshot):
            return False
    except DamagedSnapshotError:
        return True


def _describe_base(path: Path) -> Base:
    return Base(path.name, sum(each.stat().st_size for each in path.glob("state.bin")), _read_text(path / "reason"))


def _read_text(path: Path) -> str:
    return path.read_text("utf-8", errors="replace") if path.is_file() else ""


def _link(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # Some file systems have no hard links.
        shutil.copyfile(source, target)
        with target.open("rb") as copy:
            sync_file(copy.fileno())
