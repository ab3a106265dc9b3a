"""The log entries at which the nodes of a service digest their states (G24).

A marker is a barrier with fixed extensions. hashicorp/raft passes no barrier to the state machine, whereas a new entry
type would make it panic.
"""

from collections.abc import Sequence

from pyraft_lite.core.entry import Entry, EntryType

MARKER = b"pyraft-lite compare 1"


def is_marker(entry: Entry) -> bool:
    """Returns whether the entry starts a round of checks."""
    return entry.type is EntryType.BARRIER and entry.extensions == MARKER


def through_first_marker(entries: Sequence[Entry]) -> Sequence[Entry]:
    """Returns the entries up to and including the first marker, or all of them."""
    for count, entry in enumerate(entries, 1):
        if entry.extensions and is_marker(entry):  # The first test saves most calls.
            return entries[:count]
    return entries
