"""Remembers which fields of a state were filled with their defaults, because a snapshot lacked them (G19).

That happens in the upgrade that adds a field, and in the rollback of one that removed it. The values of such a field
alone do not tell whether it has lost its data, so each node keeps a log index for it: the entry from which clients may
have seen the field since it was filled. Of two copies that differ, the one with the lower index has the longer history.

A field of the replicated class is named ``tags``, and one of a record ``Row.points``.
"""

from collections.abc import Collection, Mapping
from typing import TypeAlias

from pyraft_lite.objects.codec.digests import Slice

Filled: TypeAlias = dict[str, int]
"""The index of each field. A field that was never filled has 0, and is not listed."""

UNSEEN = 2**63 - 1
"""The index of a filled field until a leader with this node's release has served it."""

OTHERS = "*"
"""Stands for all unlisted fields of a new object. The log alone does not say which of them earlier leaders had."""

_PREFIX = "(filled) "


def find_younger(first: Filled, second: Filled, within: Collection[str] | None = None) -> list[str]:
    """Returns the fields that have a shorter history in the first state than in the second.

    Args:
        within: A result of :func:`find_owners`, to which the search is limited.
    """
    names = [name for name in _names(first, second) if within is None or _owner_of(name) in within]
    return [name for name in names if _index(first, name) > _index(second, name)]


def find_owners(fields: Collection[str], *slices: Slice | None) -> set[str]:
    """Returns these fields of the replicated class, and the names of the classes that slices have met in them."""
    parts = [each.parts[name] for each in slices for name in fields if each and name in each.parts]
    return {*fields, *(name.partition(":")[2] for part in parts for name in part.versions)}


def mark_seen(own: Filled, leaders: Filled, index: int) -> None:
    """Notes that a leader with the same release serves its state at the entry ``index``."""
    own |= {name: index for name in _names(own, leaders) if _index(own, name) == UNSEEN}
    own.pop(OTHERS, None)


def adopt(own: Filled, leaders: Filled, index: int, unequal: Collection[str]) -> None:
    """Takes the leader's indexes after a round of checks, except within ``unequal``: see :func:`find_owners`."""
    for name in _names(own, leaders):
        if _owner_of(name) not in unequal:
            own[name] = min(leaders.get(name, 0), index)
            if not own[name]:
                del own[name]


def without_others(filled: Filled) -> Filled:
    """Returns a copy for a snapshot or the log, where the unlisted fields count as seen."""
    return {name: filled[name] for name in _names(filled, {})}


def join_timers(timers: Mapping[str, int], filled: Filled) -> dict[str, int]:
    """Returns the timers of a snapshot. They carry the indexes, since release 0.12.0 passes on timers that it lacks."""
    return {**timers, **{_PREFIX + name: index for name, index in without_others(filled).items()}}


def split_timers(stored: Mapping[str, int]) -> tuple[dict[str, int], Filled]:
    """Reverses :func:`join_timers`."""
    timers = {name: each for name, each in stored.items() if not name.startswith(_PREFIX)}
    return timers, {name.removeprefix(_PREFIX): each for name, each in stored.items() if name not in timers}


def _names(first: Filled, second: Filled) -> list[str]:
    return sorted({*first, *second} - {OTHERS})


def _owner_of(name: str) -> str:
    return name.rpartition(".")[0] or name


def _index(filled: Filled, name: str) -> int:
    return filled.get(name, filled.get(OTHERS, 0))
