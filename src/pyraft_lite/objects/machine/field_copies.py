"""Tells apart the copies of a field that nodes have filled with its default, because a snapshot lacked it (G19).

That happens in the upgrade that adds a field, and in the rollback of one that removed it. Each copy has an id: 0 if it
was never filled, ``UNSEEN`` until a leader has served it, and from then on the log index at which that happened. Only
an unseen copy may be overwritten with a different one.

A field of the replicated class is named ``tags``, and one of a record ``Row.points``.
"""

from collections.abc import Collection, Iterable
from typing import TypeAlias

from pyraft_lite.objects.codec.state.digests import Slice

Filled: TypeAlias = dict[str, int]
"""The id of each field's copy. Those that are not listed have the id of ``OTHERS``, or else 0."""

UNSEEN = -1

OTHERS = "*"
"""Stands for the fields that the node's snapshot did not cover, since it had none, or no instance of their class. The
node only reconstructs them from the log, until it meets a leader with its own release."""


def find_guarded(own: Filled, other: Filled, within: Collection[str] | None = None) -> list[str]:
    """Returns the fields of which the first state has a copy that clients may have seen, and the second does not.

    Args:
        within: A result of :func:`find_owners`, to which the search is limited.
    """
    names = [name for name in _names(own, other) if within is None or _owner_of(name) in within]
    return [name for name in names if _id_of(own, name) not in (UNSEEN, _id_of(other, name))]


def find_other_copies(own: Filled, other: Filled | None, fields: Iterable[str], found: Slice) -> set[str]:
    """Returns those fields of the replicated class in which two states hold different copies, as far as it is known."""
    owners = {
        _owner_of(x) for x in _names(own, other or {}) if other is not None and _id_of(own, x) != _id_of(other, x)
    }
    return {name for name in fields if owners & find_owners([name], [found])}


def find_owners(fields: Collection[str], slices: Iterable[Slice]) -> set[str]:
    """Returns these fields of the replicated class, and the names of the classes that slices have met in them."""
    parts = [each.parts[name] for each in slices for name in fields if name in each.parts]
    return {*fields, *(name.partition(":")[2] for part in parts for name in part.versions)}


def mark_seen(own: Filled, leaders: Filled, index: int, *, is_member: bool) -> None:
    """Notes that a leader with the same release serves its copies at the entry ``index``.

    Args:
        is_member: This node had joined the cluster by then, so its unlisted fields count as seen.
    """
    unseen = [name for name in leaders if _id_of(own, name) == UNSEEN]
    own |= {name: index if leaders[name] == UNSEEN else UNSEEN for name in unseen}
    if is_member:
        own.pop(OTHERS, None)


def adopt(own: Filled, leaders: Filled, unequal: Collection[str]) -> None:
    """Takes the leader's ids after a round of checks, except within ``unequal``: see :func:`find_owners`."""
    for name in _names(own, leaders):
        if _owner_of(name) not in unequal and leaders.get(name) != UNSEEN:
            own[name] = leaders.get(name, 0)


def with_others(stored: Filled, present: Iterable[str]) -> Filled:
    """Returns the ids of a state that was just decoded, given the stored ones and the fields that it has."""
    return {OTHERS: UNSEEN} | dict.fromkeys(present, 0) | stored


def without_others(filled: Filled) -> Filled:
    """Returns a copy for a snapshot or the log, where the unlisted fields count as seen."""
    return {name: filled[name] for name in _names(filled, {}) if filled[name]}


def _names(first: Filled, second: Filled) -> list[str]:
    return sorted({*first, *second} - {OTHERS})


def _owner_of(name: str) -> str:
    return name.rpartition(".")[0] or name


def _id_of(filled: Filled, name: str) -> int:
    return filled.get(name, filled.get(OTHERS, 0))
