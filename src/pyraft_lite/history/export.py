"""Writes a history as the first members of a backup's tar file. A restore ignores them."""

import os
import tarfile
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from pyraft_lite.core.errors import StorageError
from pyraft_lite.history.blocks import read_blocks
from pyraft_lite.history.layout import EXPORTED_SUFFIX, FOLDER, LEADERS_FOLDER, Base, Segment
from pyraft_lite.storage.files import CHUNK_BYTES, trying_to


class Export(NamedTuple):
    """The bases and the sealed segments of the history in ``path``."""

    path: Path
    parts: list[Base | Segment]

    @property
    def size(self) -> int:
        return sum(each.size for each in self.parts)

    def chunks(self) -> Iterator[bytes]:
        """Yields the oldest files first, since the node may delete them soon."""
        try:
            for part in sorted(self.parts, key=lambda each: each.last):
                if isinstance(part, Segment):
                    yield from _member(self.path / part.name, part.name)
                else:
                    for file in sorted((self.path / part.name).iterdir()):
                        yield from _member(file, f"{part.name}/{file.name}{EXPORTED_SUFFIX}")
        except OSError as error:
            raise StorageError(f"cannot export {error.filename}: {error.strerror}; try again") from error

    def leader_responses(self) -> Iterator[bytes]:
        """Yields the tar members for ``leaders/`` from each segment; no bytes if this node did not lead then."""
        for part in self.parts:
            if isinstance(part, Segment):
                with trying_to(f"export {self.path / part.name}"):
                    segment = (self.path / part.name).read_bytes()
                yield b"".join(_leader_members(segment, part.first))


def _leader_members(segment: bytes, first: int) -> Iterator[bytes]:
    for leader, group in groupby(read_blocks(segment, first), lambda block: block.leader()):
        if leader is None:
            continue
        blocks = list(group)
        data = b"".join(block.without_data(leader) for block in blocks)
        name = Segment(blocks[0].first, blocks[-1].last, len(data)).name
        member = tarfile.TarInfo(f"{LEADERS_FOLDER}/{name}")
        member.size, member.mode = len(data), 0o600
        yield member.tobuf() + data + bytes(-member.size % tarfile.BLOCKSIZE)


def _member(path: Path, name: str) -> Iterator[bytes]:
    with path.open("rb") as file:
        member = tarfile.TarInfo(f"{FOLDER}/{name}")
        member.size, member.mode = os.fstat(file.fileno()).st_size, 0o600
        yield member.tobuf()
        while chunk := file.read(CHUNK_BYTES):
            yield chunk
        yield bytes(-member.size % tarfile.BLOCKSIZE)
