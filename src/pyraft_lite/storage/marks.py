"""The mark of a ``DiskFSM``: ``<disk id>:<index>:<term>`` of the last entry that its database includes.

A ``DiskFSM`` stores the mark atomically with its data, so a restarted node can continue after that entry instead of
restoring a snapshot. With the disk id and the term, the node can detect a database that belongs to a different log.

The mark is an opaque string to applications, which keep it in their own databases. The library cannot migrate it
there, so every later release must read this format.
"""

import re

from pyraft_lite.core.entry import Position

DISK_FSM = "disk-fsm"
"""The name of the directory for a ``DiskFSM``'s database, inside the node's directory."""

_MARK = re.compile(r"([0-9a-f]+):([0-9]+):([0-9]+)")


def format_mark(disk_id: str, last: Position) -> str:
    """Returns the mark of a database that includes all entries up to ``last``."""
    return f"{disk_id}:{last.index}:{last.term}"


def parse_mark(mark: str) -> tuple[str, Position]:
    """Returns the disk id and the position in a mark. Raises ValueError for any other text."""
    match = _MARK.fullmatch(mark)
    if match is None:
        raise ValueError(f"invalid mark {mark!r}")
    return match[1], Position(int(match[2]), int(match[3]))
