"""Copies results and states, so that they can be compared by value after the state machine has moved on."""

import copy
import dataclasses
import math
from collections.abc import ItemsView, Iterator, Mapping, Sequence, Set, ValuesView
from enum import Enum
from typing import Any


@dataclasses.dataclass
class _Instance:
    kind: str
    content: object

    def __repr__(self) -> str:
        return f"{self.kind}({self.content!r})"


def comparable(value: Any) -> object:
    """Returns a deep copy in which exceptions, NaN, iterators and objects without ``__eq__`` compare by content."""
    kind: Any = type(value)
    match value:
        case float() if math.isnan(value):
            return _Instance("float", "nan")
        case None | int() | float() | str() | bytes() | Enum() | type():
            return value
        case bytearray() | memoryview():
            return bytes(value)
        case BaseException():
            return _Instance(kind.__name__, comparable(value.args))
        case Mapping():
            return {key: comparable(each) for key, each in value.items()}
        case ItemsView():
            return comparable(dict(value))
        case Set():
            return set(value)
        case Sequence() | Iterator() | ValuesView():
            return [comparable(each) for each in value]
    if dataclasses.is_dataclass(value):
        fields = {each.name: getattr(value, each.name) for each in dataclasses.fields(value) if each.compare}
        return _Instance(kind.__name__, comparable(fields))
    if kind.__eq__ is object.__eq__:
        return _Instance(kind.__name__, comparable(value.__getstate__()))
    return copy.deepcopy(value)
