"""Runs the ``__setstate__`` of a subclass of ``Counter`` or ``defaultdict``.

A snapshot stores the items beside the result of ``__getstate__``, which may contain them too. ``pickle`` calls neither
hook of these classes, so their authors do not notice that ``__setstate__`` would add the items a second time.
"""

from collections import Counter, defaultdict
from typing import Any

from pyraft_lite.objects.codec.records import attributes_of
from pyraft_lite.objects.codec.state.checkpoint import (
    Checkpoint,
    Restore,
    are_identical,
    are_immutable,
    base_of,
    read_items,
    reduce,
    write_items,
)
from pyraft_lite.objects.codec.state.filling import are_equal


def has_counter_hooks(kind: Any) -> bool:
    """Returns whether a class has both state hooks, and inherits a reducer that ignores them."""
    return (
        kind.__reduce__ in (Counter.__reduce__, defaultdict.__reduce__)
        and kind.__reduce_ex__ is object.__reduce_ex__
        and kind.__getstate__ is not object.__getstate__
        and hasattr(kind, "__setstate__")
    )


def set_counter_state(restore: Restore, target: Any, state: Any) -> None:
    """Sets the state of a filled container. It keeps its items, unless the hook migrates both them and the state."""
    if state is None:
        return
    factory = target.default_factory if isinstance(target, defaultdict) else None
    # A Counter's constructor has received the items, so its own method would add them to a total twice.
    has_own_writer = isinstance(target, Counter) and type(target).__setitem__ is not dict.__setitem__
    may_have_total = has_own_writer and attributes_of(target)
    if may_have_total or not _set_while_empty(restore, target, state):
        _set_while_filled(restore, target, state)
    if factory is not None and target.default_factory is None:  # The hook has called ``__init__``.
        target.default_factory = factory


def _set_while_empty(restore: Restore, target: Any, state: Any) -> bool:
    """Sets the state if its hook adds stored items to an empty container, and no others. Otherwise, changes nothing."""
    items, stored = read_items(target), dict(dict.items(target))
    with_items = reduce(target)[2:3]
    write_items(target, ())
    try:
        if with_items and are_equal(with_items, reduce(target)[2:3]):  # The state does not depend on the items.
            return False
        checkpoint = Checkpoint(restore, [state, getattr(target, "__dict__", None)], target)
        added = {}
        try:
            type(target).__setstate__(target, state)
            if any(dict.values(target)) and dict.items(target) <= stored.items():  # Reading a key adds an empty item.
                added = dict(dict.items(target))
        except MemoryError:
            raise  # A second run could double the items on this node alone.
        except Exception:
            pass  # The hook may need the items. Otherwise, its second run raises too.
        if not added:
            checkpoint.roll_back()
            return False
    finally:
        write_items(target, items)
    attribute_ids = {*map(id, attributes_of(target).values())}
    for key, value in added.items():
        if id(value) in attribute_ids or _is_rebuilt(value, stored[key]):  # The hook may have put it into an index.
            dict.__setitem__(target, key, value)
    return True


def _is_rebuilt(value: Any, stored: Any) -> bool:
    """Returns whether a value is more than a shallow copy of the stored one, which other objects may share."""
    if type(value) is not type(stored):
        return False
    return base_of(type(value)) is None or not are_identical(read_items(value), read_items(stored))


def _set_while_filled(restore: Restore, target: Any, state: Any) -> None:
    items, stored = read_items(target), dict(dict.items(target))
    stored_state = state.copy() if type(state) in (dict, list) else state  # The hook may pop from it.
    type(target).__setstate__(target, state)
    new_items = read_items(target)
    if are_equal(new_items, items) or not are_immutable(dict.values(target)):  # An index may refer to new objects.
        return
    is_changed = items and new_items and not are_equal([dict(dict.items(target))], [stored])
    write_items(target, items)
    if is_changed:
        restore.warn(target, "its __setstate__ changes the stored items: change them in a command")
        is_migrated = not are_equal(reduce(target)[2:3], [stored_state])
        if is_migrated:
            write_items(target, new_items)
