"""The mark of a ``DiskFSM``: ``<disk id>:<index>:<term>`` of the last entry in its database.

Applications store marks, so every later release must read this format.
"""

import re

from pyraft_lite.core.entry import Position

DISK_FSM = "disk-fsm"
"""The directory of the database, in the node's directory."""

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
