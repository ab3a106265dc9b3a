"""Runs the ``__setstate__`` of a subclass of ``Counter`` or ``defaultdict``.

A snapshot stores the items beside the result of ``__getstate__``, which may contain them too. ``pickle`` calls neither
hook of these classes, so their authors do not notice that ``__setstate__`` would add the items a second time.
"""

from collections import Counter, defaultdict
from contextlib import suppress
from typing import Any

from pyraft_lite.objects.codec.state.checkpoint import Restore, read_items, reduce, write_items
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
    items = read_items(target)
    stored_state = state.copy() if type(state) in (dict, list) else state  # The hook may pop from it.
    factory = target.default_factory if isinstance(target, defaultdict) else None
    if not _set_state_while_empty(target, state):
        write_items(target, items)
        if stored_state is not state:
            write_items(state, read_items(stored_state))
        type(target).__setstate__(target, state)
    if factory is not None and target.default_factory is None:  # The hook has called ``__init__``.
        target.default_factory = factory

    new_items, new_mapping = read_items(target), dict(dict.items(target))
    write_items(target, items)
    if not items or not new_items or are_equal([new_mapping], [dict(dict.items(target))]):
        return
    restore.warn(target, "its __setstate__ changes the stored items: change them in a command")
    is_migrated = not are_equal(reduce(target)[2:3], [stored_state])
    if is_migrated:
        write_items(target, new_items)


def _set_state_while_empty(target: Any, state: Any) -> bool:
    """Empties a container, and sets the state if that may contain the items. Returns whether it has added any."""
    with_items = reduce(target)[2:3]
    write_items(target, ())
    if with_items and are_equal(with_items, reduce(target)[2:3]):
        return False
    with suppress(Exception):  # The hook may need the items. Otherwise, its second run raises too.
        type(target).__setstate__(target, state)
        return bool(read_items(target))
    return False
