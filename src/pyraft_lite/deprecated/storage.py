"""The stores of 0.1.0, deprecated since 0.2.0."""

from pathlib import Path
from tempfile import TemporaryDirectory

from pyraft_lite.storage import FileSnapshotStore, JournaledStore


class LmdbStore(JournaledStore):
    """A store that does not check whose data it opens."""

    def __init__(self, directory: Path, *, map_size: int = 64 * 1024 * 1024) -> None:
        super().__init__(directory, "")


class MemoryStore(LmdbStore):
    """A store whose data ends with the process."""

    def __init__(self) -> None:
        self._temporary = _temporary_directory()
        super().__init__(Path(self._temporary.name))


class MemorySnapshotStore(FileSnapshotStore):
    """A store whose snapshots end with the process."""

    def __init__(self, retain: int = 3) -> None:
        self._temporary = _temporary_directory()
        super().__init__(Path(self._temporary.name), retain)


def _temporary_directory() -> "TemporaryDirectory[str]":
    try:
        return TemporaryDirectory(prefix="raft-")
    except FileNotFoundError:  # A container with a read-only root can write only to its shared memory.
        return TemporaryDirectory(prefix="raft-", dir="/dev/shm")
