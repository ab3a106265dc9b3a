"""Finds where two states in one process differ, for the test tools.

Unlike a digest, it sees attributes that ``__getstate__`` omits, and asks a foreign object's own ``__eq__``.
"""

from collections.abc import Iterator, Mapping
from enum import Enum
from itertools import zip_longest
from sys import maxsize
from types import FunctionType
from typing import Any

from msgspec import UNSET

from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.libraries import is_standard
from pyraft_lite.objects.codec.records import info_of, is_cache
from pyraft_lite.objects.codec.standard import LEAVES, MAPPINGS, SCALARS, SEQUENCES
from pyraft_lite.objects.codec.state.bounded import Budget
from pyraft_lite.objects.codec.state.foreign import is_foreign, public_value_of, stored_form_of
from pyraft_lite.objects.codec.state.ordering import in_order
from pyraft_lite.objects.codec.state.paths import LONGEST_PATH, is_transparent, subscript
from pyraft_lite.objects.codec.state.reduction import reducer_for

_Pairs = Iterator[tuple[str, Any, Any]]
"""Parts that must be equal, each with the step that leads to it."""


def find_difference(first: object, second: object, fields: list[str], *, has_caches: bool = True) -> str:
    """Returns the path of a difference in these fields of two states, or "".

    Args:
        has_caches: The states were read differently. Foreign objects without an ``__eq__`` then count as equal.
    """
    comparison = _Comparison(first, second, has_caches)
    waiting = [(f"{type(first).__name__}.{x}", getattr(first, x, UNSET), getattr(second, x, UNSET)) for x in fields]
    seen = {(id(first), id(second)): (first, second)}  # Holds the objects, so that their ids are not reused.
    while waiting:
        path, one, other = waiting.pop()
        if one is other or (id(one), id(other)) in seen:
            continue
        if type(one).__qualname__ != type(other).__qualname__:  # A library may generate a class for each object.
            return path
        if type(one) in SCALARS:
            if one != other and (one == one or other == other):  # NaN is not equal to itself.
                return path
            continue
        seen[id(one), id(other)] = one, other
        waiting += [((path + step)[:LONGEST_PATH], a, b) for step, a, b in comparison.pairs_of(one, other)]
    return ""


class _Comparison:
    def __init__(self, first: object, second: object, has_caches: bool) -> None:
        self._roots, self._has_caches = (first, second), has_caches
        self._names = Names(type(first))

    def pairs_of(self, one: Any, other: Any) -> _Pairs:
        """Takes apart two distinct objects of one class."""
        kind = type(one)
        if kind in SEQUENCES or kind in MAPPINGS:
            yield from _items(one, other)
        elif kind in LEAVES:
            write = LEAVES[kind][0]
            yield "", write(one), write(other)
        elif issubclass(kind, type | FunctionType):
            yield "", one.__qualname__, other.__qualname__
        elif issubclass(kind, Enum):
            yield "", one.value, other.value
        elif is_foreign(kind, type(self._roots[0])):
            yield from self._foreign(one, other)
        elif is_transparent(one):
            yield from _attributes(self._stored_attributes(one), self._stored_attributes(other))
        else:
            yield from _with_hooks(one, other)

    def _stored_attributes(self, value: object) -> dict[str, Any]:
        info = info_of(type(value))
        omitted = {name for name, each in info.undeclared_attributes(value).items() if self._form(each) is None}
        attributes = info.visible_attributes(value).items()
        return {name: each for name, each in attributes if name not in omitted and not is_cache(info.kind, str(name))}

    def _foreign(self, one: Any, other: Any) -> _Pairs:
        public = public_value_of(type(one))
        yield "", public.parts(one), public.parts(other)
        if public.container is not None:
            yield from _items(one, other)
        if not public.is_complete and self._form(one) != self._form(other, side=1):
            is_equal = _ask(one, other)
            yield "", True, self._has_caches if is_equal is None else is_equal

    def _form(self, value: object, side: int = 0) -> bytes | None:
        try:
            return stored_form_of(value, self._roots[side], self._names, Budget(maxsize))
        except TypeError:
            return None


def _with_hooks(one: Any, other: Any) -> _Pairs:
    """Compares objects that choose their stored form. A private attribute may be a cache, unless ``==`` objects."""
    info, is_equal = info_of(type(one)), _ask(one, other)
    for part, their_part in zip_longest(_reduce(one), _reduce(other)):
        yield "", part, their_part
    has_own_equality = isinstance(info.kind.__eq__, FunctionType)  # That of ``dict`` ignores the attributes.
    if (is_equal and has_own_equality) or is_standard(info.kind):
        return
    ours, theirs = info.visible_attributes(one), info.visible_attributes(other)
    for name in map(str, ours):
        may_be_cache = name.startswith("_") and is_equal is not False
        if not (may_be_cache or name in info.uncompared or is_cache(info.kind, name)):
            yield f".{name}", ours.get(name), theirs.get(name, UNSET)


def _reduce(value: object) -> Any:
    try:
        parts = reducer_for(type(value))(value)
    except Exception:  # A ``__setstate__`` has created it, such as a lock.
        return []
    return [[*each] if isinstance(each, Iterator) else each for each in parts]


def _ask(one: Any, other: Any) -> bool | None:
    """Returns whether two objects are equal by their own account; None if they cannot tell."""
    kind: Any = type(one)
    if kind.__eq__ is object.__eq__:
        return None
    try:
        return bool(one.equals(other) if hasattr(kind, "equals") else one == other)  # The first is for data frames.
    except Exception:  # The result is an array, or an attribute is missing.
        return None


def _attributes(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> _Pairs:
    for name in {**ours, **theirs}:
        yield f".{name}", ours.get(name, UNSET), theirs.get(name, UNSET)


def _items(one: Any, other: Any) -> _Pairs:
    if len(one) != len(other):
        yield "", len(one), len(other)
    elif isinstance(one, dict):
        for (key, ours), (their_key, theirs) in zip(one.items(), other.items(), strict=False):
            yield subscript(key), ours, theirs
            yield "", key, their_key
    elif not isinstance(one, set | frozenset):
        yield from zip(map(subscript, range(len(one))), one, other, strict=False)
    elif one != other:
        yield "", in_order(one), in_order(other)
