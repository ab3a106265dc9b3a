"""Gives a rebuilt container its items.

The container holds the stored items, and filling it changes no attribute that was stored. Its own methods fill it, so
that they can maintain a total or an index that the snapshot lacks. If they change the items, those of its built-in base
class fill it instead. A ``__setstate__`` that changes the items causes a warning.
"""

from collections.abc import Callable, Container, Sequence, Sized
from functools import lru_cache
from itertools import chain
from numbers import Number
from typing import Any

from pyraft_lite.objects.codec.libraries import is_standard
from pyraft_lite.objects.codec.records import attributes_of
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
        target = self._target
        is_intact = self._fill()
        if self._error is not None:  # Its methods need the state, such as a lock.
            write_items(target, ())
        elif not is_intact or (self._has_writers and not self._derived):  # An index refers to what they have added.
            self._use_base()
        before = read_items(target)
        setter(target, state)
        stored_names = state if type(state) is dict else {}
        if holds(target, self._stored):
            if self._derived.issubset(stored_names):
                return
        elif self._error is None:
            after = read_items(target)
            if after and not are_equal(before, after):
                self._restore.warn(target, "its __setstate__ changes the stored items: change them in a command")
                if is_intact:  # The hook may have migrated them.
                    return
        self._fill_again(stored_names)

    def _fill_again(self, stored_names: Container[str]) -> None:
        """Fills a container that has its state, which its methods may need, or which may have reset an index."""
        is_intact = self._fill()
        if is_intact:
            if not self._derived:
                self._use_base()
        elif not self._use_base():
            if self._error is not None:
                raise self._error
            self._restore.warn(self._target, CHANGES_ITEMS)
        elif self._derived or (self._error is not None and _omits_data(self._target, stored_names)):
            text = "its methods change or reject the stored items, so attributes that they maintain may be wrong"
            self._restore.warn(self._target, f"{text}: store these attributes in __getstate__")

    def _fill(self) -> bool:
        """Fills the container from the start. Returns whether its own methods have kept the items as they are."""
        target, restore, kind = self._target, self._restore, type(self._target)
        if not self._has_writers:
            write_items(target, self._initial)
            add_items(kind, target, self._items, self._pairs)
            return not self._initial or holds(target, self._stored)
        checkpoint = Checkpoint(restore, [reduce(target)[:3], self._stored], target)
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
        write_items(self._target, self._stored)
        if holds(self._target, self._stored):
            return True
        write_items(self._target, previous)
        return False


def _omits_data(container: Any, stored_names: Container[str]) -> bool:
    """Returns whether a container has a number or a collection, such as a total or an index, that is not stored."""
    for name, value in attributes_of(container).items():
        if name not in stored_names and isinstance(value, Number | Sized):
            return True
    return False


def holds(container: Any, stored: list[Any]) -> bool:
    """Returns whether a snapshot would store the same items again, or their equals."""
    if base_of(type(container)) and not overrides(type(container), READERS):
        return are_equal(read_items(container), stored)
    parts = reduce(container)
    if not parts:  # Its reducer needs the state.
        return True
    items, pairs = (*parts, None, None, None)[3:5]
    return are_equal([*(items or ()), *chain.from_iterable(pairs or ())], stored)


def are_equal(first: list[Any], second: list[Any]) -> bool:
    """Returns whether two lists have equal items of the same classes."""
    try:
        return are_identical(first, second) or (first == second and [*map(type, first)] == [*map(type, second)])
    except Exception:  # Arrays, for example, have no truth value.
        return False
