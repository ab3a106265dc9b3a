"""Decides whether a field still has its default, for the marks of a snapshot."""

from collections.abc import Iterator, Sized
from enum import Enum
from types import BuiltinFunctionType, FunctionType
from typing import Any
from zoneinfo import ZoneInfo

from pyraft_lite.objects.codec.records import attributes_of, has_only_attributes, info_of
from pyraft_lite.objects.codec.standard import SCALARS
from pyraft_lite.objects.codec.state.ordering import in_order
from pyraft_lite.objects.codec.state.reduction import reducer_for

_PLAIN = frozenset(SCALARS)
_CONSTANTS = (type, Enum, ZoneInfo, FunctionType, BuiltinFunctionType)


def is_mutable(kind: Any) -> bool:
    """Returns whether the hash of an instance, if it has one, is independent of its contents."""
    return kind.__hash__ in (None, object.__hash__)


def is_same(value: Any, default: Any, mutable: list[object]) -> bool:
    """Compares types and values at any depth, without the user's ``__eq__``. Adds the mutable parts to a list."""
    kind = type(value)
    if kind is not type(default):
        return False
    if kind in _PLAIN:
        return repr(value) == repr(default) if kind is float else bool(value == default)  # For -0.0 and NaN.
    if kind in (list, dict, set) and not (value or default):
        mutable.append(value)
        return True
    if isinstance(value, _CONSTANTS):
        return getattr(value, "__code__", value) is getattr(default, "__code__", default)
    if isinstance(value, Sized) and len(value) != len(default):
        return False
    if is_mutable(kind):
        if value is default and value:  # A command may have changed the default itself.
            return False
        mutable.append(value)
    return all(is_same(*pair, mutable) for pair in zip(_parts_of(value), _parts_of(default), strict=True))


def _parts_of(value: Any) -> Any:
    kind = type(value)
    if kind in (list, tuple, dict):
        return value.items() if kind is dict else value
    if kind in (set, frozenset):
        return in_order(value)
    if info_of(kind).is_model or has_only_attributes(value):
        return (attributes_of(value) | info_of(kind).undeclared_attributes(value)).items()
    return [tuple(each) if isinstance(each, Iterator) else each for each in reducer_for(kind)(value)]
