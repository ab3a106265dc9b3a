"""Gives a rebuilt container its items.

The container holds the stored items, and filling it changes no attribute that was stored. Its own methods fill it, so
that they can maintain a total or an index that the snapshot lacks. If they change the items, those of its built-in base
class fill it instead.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import chain
from typing import Any

from pyraft_lite.objects.codec.libraries import is_standard
from pyraft_lite.objects.codec.state.checkpoint import (
    Checkpoint,
    Restore,
    SavedItems,
    are_identical,
    base_of,
    read_items,
    reduce,
    swap_all,
    write_items,
)

Setter = Callable[[Any, Any], None]
"""Sets the state of an object."""

READERS = frozenset(("__reduce__", "__reduce_ex__", "__iter__", "items"))
"""The methods that decide which items are stored."""

CHANGES_ITEMS = "its methods change the stored items: make them accept the items that it returns"

_WRITERS = frozenset(("__setitem__", "append", "extend"))

_MAX_CHECKS = 30
"""Multiples of ``Restore.linear_work``. Only containers that share many objects need more."""


def overrides(kind: type, methods: frozenset[str]) -> bool:
    """Returns whether a class outside the standard library defines one of these methods of ``kind``."""
    return not methods.isdisjoint(_own_names(kind))


@lru_cache(1024)
def _own_names(kind: type) -> set[str]:
    return {name for base in kind.__mro__ if not is_standard(base) for name in [*vars(base)]}


def add_items(kind: Any, target: Any, items: Sequence[Any], pairs: Sequence[Any]) -> None:
    """Adds items with the methods of ``kind``. ``pairs`` has keys and values in turn."""
    if items and hasattr(kind, "extend"):
        kind.extend(target, items)
    else:
        for item in items:
            kind.append(target, item)
    rest = iter(pairs)
    if pairs and kind.__setitem__ is dict.__setitem__:  # Faster.
        dict.update(target, zip(rest, rest, strict=True))
    for key, value in zip(rest, rest, strict=True):
        kind.__setitem__(target, key, value)


class Filler:
    """Fills one container that has pickle hooks."""

    def __init__(self, restore: Restore, target: Any, items: Sequence[Any], pairs: Sequence[Any]) -> None:
        self._restore, self._target, self._items, self._pairs = restore, target, items, pairs
        self._stored = [*items, *pairs]
        self._initial = read_items(target)  # From its constructor.
        self._has_writers = overrides(type(target), _WRITERS)
        self._undo: list[SavedItems] = []
        self._derived: set[str] = set()  # The attributes that its methods have set, and that are not stored.
        self._error: Exception | None = None

    def complete(self, state: Any, setter: Setter) -> None:
        """Adds the items and then the state, as ``pickle`` does. Fills the container again if that is not enough."""
        target, warn = self._target, partial(self._restore.warn, self._target)
        had_items = self._fill()
        if self._error is not None:  # Its methods need the state, such as a lock.
            write_items(target, ())
        elif not had_items or (self._has_writers and not self._derived):  # An index refers to what they have added.
            had_items = self._use_base()
        setter(target, state)
        has_items = holds(target, self._stored)
        if has_items and self._derived.issubset(state if type(state) is dict else ()):
            return
        if had_items and not has_items and read_items(target):
            warn("its __setstate__ changes the items, so the restore resets them: change them in a command")
        is_intact = self._fill()  # The state may have reset the derived attributes, or they may depend on it.
        if is_intact and self._derived:
            return
        has_items = self._use_base()
        if is_intact:
            return
        if not has_items and self._error is not None:
            raise self._error
        if not has_items:
            warn(CHANGES_ITEMS)
        elif self._derived or self._error is not None:
            text = "its methods change or reject the stored items, so attributes that they maintain may be wrong"
            warn(f"{text}: store these attributes in __getstate__")

    def _fill(self) -> bool:
        """Fills the container from the start. Returns whether its own methods have kept the items as they are."""
        target, restore, kind = self._target, self._restore, type(self._target)
        if not self._has_writers:
            write_items(target, self._initial)
            add_items(kind, target, self._items, self._pairs)
            return not self._initial or holds(target, self._stored)
        is_costly = restore.work > _MAX_CHECKS * restore.linear_work
        if is_costly:
            text = "it shares too many objects to check that filling it changes none of them: refer to them by key"
            restore.warn(target, text)
        checkpoint = Checkpoint(restore, [reduce(target)[:3], self._stored], target, skips_shared=is_costly)
        attributes = checkpoint.save_attributes(target)
        swap_all(self._undo)
        write_items(target, self._initial)
        self._error = None
        try:
            add_items(kind, target, self._items, self._pairs)
        except MemoryError:
            raise
        except Exception as error:
            self._error = error
        checkpoint.roll_back()
        is_intact = self._error is None and holds(self._target, self._stored)
        derived = checkpoint.revert_attributes(target, attributes)
        self._derived = {*derived}
        self._undo = [*chain(*derived.values())] if is_intact else []
        swap_all(self._undo)
        return is_intact

    def _use_base(self) -> bool:
        """Puts in the stored objects with the methods of the base class. Returns False if that is not their form."""
        previous = read_items(self._target)
        if are_identical(previous, self._stored) and not overrides(type(self._target), READERS):
            return True
        write_items(self._target, self._stored)
        if holds(self._target, self._stored):
            return True
        write_items(self._target, previous)
        return False


def holds(container: Any, stored: list[Any]) -> bool:
    """Returns whether a snapshot would store the same items again, or their equals."""
    if base_of(type(container)) and not overrides(type(container), READERS):
        return _are_equal(read_items(container), stored)
    parts = reduce(container)
    if not parts:  # Its reducer needs the state.
        return True
    items, pairs = (*parts, None, None, None)[3:5]
    return _are_equal([*(items or ()), *chain.from_iterable(pairs or ())], stored)


def _are_equal(first: list[Any], second: list[Any]) -> bool:
    """Returns whether two lists have equal items of the same classes."""
    try:
        return are_identical(first, second) or (first == second and [*map(type, first)] == [*map(type, second)])
    except Exception:  # Arrays, for example, have no truth value.
        return False
