"""Finds the local queries that read nothing but their arguments and the state, so that workers can reuse responses.

Each name in a query's bytecode must be known to be harmless. Bytecode does not tell whose attribute ``x.total`` is, so
the check covers every ``total`` of the replicated class, and of the records that its annotations name.
"""

import builtins
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from types import FunctionType, NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from pyraft_lite.objects.base import Log
from pyraft_lite.objects.bytecode import Access, NameUse, traits_of
from pyraft_lite.objects.codec.records import fields_of
from pyraft_lite.objects.methods import METHOD, Method, methods_of

_SCALARS = NoneType, bool, int, float, str, bytes, Decimal, UUID, timedelta
_CONTAINERS = list, tuple, dict, set, frozenset, deque, defaultdict, OrderedDict, Counter
_PLAIN_HINTS = *_SCALARS, *_CONTAINERS, date, datetime, Log, Any, Union, UnionType, Ellipsis
_PURE_CALLABLES = (
    *(abs, all, any, chr, divmod, enumerate, filter, format, isinstance, iter, len, map, max, min, next, ord, pow),
    *(range, repr, reversed, round, slice, sorted, sum, super, zip),
    *_SCALARS,
    *_CONTAINERS,
)
_PURE_ATTRIBUTES = {name for each in (*_SCALARS, *_CONTAINERS, Log()) for name in dir(each) if name[0] != "_"}


def pure_local_queries(kind: type) -> frozenset[Method]:
    """Returns the local queries of a class that are known to read nothing but their arguments and the state."""
    local = [each for each in methods_of(kind).values() if each.is_local]
    return frozenset(each for each in local if _Check(kind).is_pure(each.function))


class _Check:
    """Checks one query, and the functions that it may call."""

    def __init__(self, kind: type) -> None:
        self._fields: dict[type, dict[str, Any]] = {}  # The annotations of each class.
        self._seen: set[FunctionType] = set()
        self._add_class(kind)

    def _add_class(self, kind: type) -> None:
        self._fields[kind] = _hints_of(kind)
        self._add_records(self._fields[kind])

    def _add_records(self, hints: dict[str, Any]) -> None:
        for hint in hints.values():
            for part in _parts_of(hint):
                is_record = isinstance(part, type) and (issubclass(part, Enum) or fields_of(part))
                if is_record and part not in self._fields:
                    self._add_class(part)

    def is_pure(self, function: object) -> bool:
        if type(function) is not FunctionType:
            return False
        if function in self._seen:
            return True
        self._seen.add(function)
        traits = traits_of(function)
        defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        if traits.has_closure or any(type(each) not in _SCALARS for each in defaults):
            return False
        self._add_records(_hints_of(function))
        return all(self._is_pure_use(function, use) for use in traits.name_uses)

    def _is_pure_use(self, function: FunctionType, use: NameUse) -> bool:
        if use.access is Access.READ_ATTRIBUTE:
            return self._is_pure_attribute(use.name)
        if use.access is Access.READ_GLOBAL:
            for scope in (function.__globals__, vars(builtins)):
                if use.name in scope:
                    return self._is_pure_value(use.name, scope[use.name])
        return False

    def _is_pure_attribute(self, name: str) -> bool:
        verdicts = []
        for kind, hints in [*self._fields.items()]:
            if name in hints:
                known = (*_PLAIN_HINTS, *self._fields)
                verdicts += [part in known for part in _parts_of(hints[name])]
            else:
                verdicts += [self._is_pure_value(name, vars(base)[name]) for base in kind.__mro__ if name in vars(base)]
        if verdicts:
            return all(verdicts)
        return name in _PURE_ATTRIBUTES

    def _is_pure_value(self, name: str, value: Any) -> bool:
        """Runs no code of the value, which may be a lazy proxy."""
        if type(value) in _SCALARS:
            return name.isupper()  # A constant.
        if any(value is each for each in _PURE_CALLABLES):
            return True
        if type(value) is type:
            return issubclass(value, Exception)  # A response with an error is never reused.
        if type(value) is property:
            value = value.fget
        elif type(value) in (staticmethod, classmethod):
            value = value.__func__
        if type(value) is FunctionType and hasattr(value, METHOD):
            value = getattr(value, METHOD).function
        return self.is_pure(value)


def _hints_of(owner: object) -> dict[str, Any]:
    with suppress(Exception):  # An annotation can be any expression, and may name a class that is not defined.
        return get_type_hints(owner)
    return {}


def _parts_of(hint: Any) -> Iterator[Any]:
    """Yields ``dict``, ``str`` and ``int`` for ``dict[str, int]``."""
    origin = get_origin(hint)
    if origin is Literal:
        yield from map(type, get_args(hint))
        return
    yield origin or hint
    for argument in get_args(hint):
        yield from _parts_of(argument)
