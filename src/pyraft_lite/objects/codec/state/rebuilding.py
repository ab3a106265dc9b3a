"""Completes an object from the parts into which ``reduction`` has taken it.

Hooks are looked up on the class, because an attribute of the instance may have the same name.
"""

from collections import OrderedDict, deque
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any

from pyraft_lite.objects.codec.libraries import is_standard
from pyraft_lite.objects.codec.records import attributes_of, info_of

_CONTAINERS = (OrderedDict, dict, list, deque)
_HOOKS = frozenset(("__getstate__", "__setstate__", "__reduce__", "__reduce_ex__", "__iter__", "items"))
"""The methods that decide what is stored of a container."""


def set_state(target: Any, state: Any) -> None:
    """Sets the state of an object."""
    if state is None:
        return
    hook = getattr(type(target), "__setstate__", None)
    if hook is not None and hook is not BaseException.__setstate__:  # That one fails for a frozen class.
        hook(target, state)
        return
    assign = info_of(type(target)).assign
    for attributes in state if type(state) is tuple else (state,):  # The second part of a tuple has the slots.
        if attributes is not None:
            for name, value in dict.items(attributes):
                assign(target, name, value)


def set_contents(target: Any, state: Any, items: Sequence[Any], pairs: Sequence[Any]) -> None:
    """Sets the state and the items of a container. ``pairs`` has keys and values in turn.

    A class that chooses its stored form expects the order of ``pickle``, items first. For example, the items of a
    ``MultiDict`` are only the first value of each key, and its ``__setstate__`` replaces them with all values.
    """
    kind: Any = type(target)
    if base := _plain_base_of(kind):  # The subclass's own methods would convert, count or evict the items again.
        _add(base, target, items, pairs)
        set_state(target, state)
        return
    if state is None or not issubclass(kind, _CONTAINERS):
        _add(kind, target, items, pairs)
        set_state(target, state)
        return
    count, has_items = len(items) + len(pairs) // 2, False
    with suppress(Exception):  # The second attempt reports it.
        _add(kind, target, items, pairs)
        has_items = len(target) >= count
    if not has_items:  # Its methods need the state, such as the capacity of a cache.
        _base_of(kind).clear(target)
    derived = _nonempty_attributes(target)
    set_state(target, state)
    was_reset = type(state) is dict and derived - _nonempty_attributes(target) - state.keys()
    if has_items and (was_reset or len(target) == 0):  # Its ``__setstate__`` starts over, and expects the items next.
        _base_of(kind).clear(target)
        has_items = False
    if not has_items:
        _add(kind, target, items, pairs)


def _nonempty_attributes(target: object) -> set[str]:
    """Returns the names of the totals and indexes that a container has filled."""
    kinds = (int, float, Decimal, list, dict, set)
    return {name for name, each in attributes_of(target).items() if type(each) in kinds and each}


def initialize_exception(error: BaseException, args: Sequence[Any]) -> None:
    """Sets the attributes that a built-in exception derives from its arguments, such as ``errno``."""
    with suppress(TypeError):  # A subclass has replaced the arguments.
        builtin_base_of(type(error)).__init__(error, *args)


def builtin_base_of(kind: type) -> Any:
    """Returns the built-in class that has the memory layout of a class."""
    return kind if kind.__module__ == "builtins" else builtin_base_of(kind.__base__ or object)


def _base_of(kind: type) -> Any:
    return next((base for base in kind.__mro__ if base in _CONTAINERS), None)


def _plain_base_of(kind: type) -> Any:
    """Returns the standard container that a class is or extends, unless the class changes what is stored."""
    base = _base_of(kind)
    if base is None or _has_hooks(kind):
        return None
    return base


@lru_cache(1024)
def _has_hooks(kind: type) -> bool:
    return any(_HOOKS & vars(base).keys() and not is_standard(base) for base in kind.__mro__)


def _add(kind: Any, target: Any, items: Sequence[Any], pairs: Sequence[Any]) -> None:
    if items and hasattr(kind, "extend"):
        kind.extend(target, items)
    else:
        for item in items:
            kind.append(target, item)
    rest = iter(pairs)
    for key, value in zip(rest, rest, strict=True):
        kind.__setitem__(target, key, value)
