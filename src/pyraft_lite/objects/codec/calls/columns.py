"""Converts many values of one form together, so that the loops run in C instead of a call per value.

A list of records becomes one column per field. Columns handle only the usual values, and must give the same results as
the walkers in ``encoder`` and ``decoder``, which handle all others and word every error. They never change their input.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Protocol

from msgspec.msgpack import Ext

from pyraft_lite.objects.codec.calls.conversions import to_portable
from pyraft_lite.objects.codec.standard import LEAVES, SCALARS
from pyraft_lite.objects.codec.state.ordering import in_order

BATCH = 500
"""Values that one C call handles, during which it holds the GIL (G20)."""


class UnusualError(Exception):
    """A value needs the walker. It may still be valid."""


class Converter(Protocol):
    """Converts a batch of values of one class.

    Attributes:
        height: The levels of nesting that a value can have.
    """

    height: int

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        """Returns the values in the classes of MessagePack, and adds the classes of their parts to ``seen``."""

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        """Returns the values."""


def require(is_usual: bool) -> None:
    """Leaves the values to the walker, unless they are usual."""
    if not is_usual:
        raise UnusualError


def are_all(kind: type, values: Iterable[Any]) -> bool:
    """Returns whether all values have exactly this class."""
    return {kind}.issuperset(map(type, values))


def batches(values: Iterable[Any]) -> Iterator[list[Any]]:
    """Splits values into lists of at most ``BATCH``."""
    rest = iter(values)
    while batch := [*islice(rest, BATCH)]:
        yield batch


class Column:
    """Converts any number of values of one form, with a converter for each class of a union."""

    def __init__(self, scalars: frozenset[type]) -> None:
        self.height = 0
        self.scalars = scalars
        self._packed_scalars = scalars | {int} if float in scalars else scalars
        self._by_class: dict[type, Converter] = {}
        self._by_tag: dict[type | bytes, Converter] = {}

    def add(self, kind: type, tag: Ext, converter: Converter) -> None:
        """Registers the converter for a class. The classes of MessagePack travel without their tags."""
        self._by_class[kind] = self._by_tag[kind if kind in (*SCALARS, list, dict) else bytes(tag.data)] = converter
        self.height = max(self.height, converter.height)

    def pack(self, values: Iterable[Any], seen: set[type]) -> list[Any]:
        """Returns the values in the classes of MessagePack, and adds the classes that were converted to ``seen``."""

        def convert(kind: type, group: list[Any]) -> Iterable[Any]:
            if kind in self.scalars:
                return group
            require(kind in self._by_class)
            seen.add(kind)
            return self._by_class[kind].pack(group, seen)

        packed: list[Any] = []
        for batch in batches(values):
            kinds = [*map(type, batch)]
            packed += batch if self.scalars.issuperset(kinds) else by_group(kinds, batch, convert)
        return packed

    def unpack(self, packed: Iterable[Any]) -> list[Any]:
        """Returns the values."""
        values: list[Any] = []
        for batch in batches(packed):
            if self._packed_scalars.issuperset(map(type, batch)):
                values += batch
            else:
                tags = [x[0].data if type(x) is list and x and type(x[0]) is Ext else type(x) for x in batch]
                values += by_group(tags, batch, self._unpack_group)
        return values

    def _unpack_group(self, tag: type | bytes, group: list[Any]) -> Iterable[Any]:
        if tag in self._packed_scalars:
            return group
        require(tag in self._by_tag)
        return self._by_tag[tag].unpack(group)


def by_group(keys: list[Any], values: list[Any], convert: Callable[[Any, list[Any]], Iterable[Any]]) -> Iterable[Any]:
    """Converts the values that have the same key together, and returns the results in the original order."""
    if keys.count(keys[0]) == len(keys):
        return convert(keys[0], values)
    groups = defaultdict(list)
    for key, value in zip(keys, values, strict=True):
        groups[key].append(value)
    results = {key: iter(convert(key, group)) for key, group in groups.items()}
    return [next(results[key]) for key in keys]


class Literals:
    """The allowed values of a scalar class."""

    height = 1

    def __init__(self, allowed: Iterable[Any]) -> None:
        self._allowed = frozenset(allowed)

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        return self.unpack(values)

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        require(self._allowed.issuperset(packed))
        return packed


class Widened:
    """Integers in the place of floats. It adds itself to ``seen``, since not every place allows the conversion."""

    height = 1

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        seen.add(Widened)
        return map(float, values)

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        return packed


class Leaves:
    """A standard class without items, such as ``datetime``."""

    height = 1

    def __init__(self, kind: type, tag: Ext) -> None:
        self._kind, self._tag = kind, tag
        self._write, self._read = LEAVES[kind]

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        return [[self._tag, *self._write(to_portable(each))] for each in values]

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        values = [self._read(*each[1:]) for each in packed]
        require(are_all(self._kind, values))
        return values


class Members:
    """The named members of an enum."""

    height = 1

    def __init__(self, kind: Any, tag: Ext, names: Iterable[str]) -> None:
        self._members = {name: kind[name] for name in names if name in kind.__members__ and kind[name].name == name}
        self._packed = {id(each): [tag, name] for name, each in self._members.items()}  # Their hash is slow.

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        packed = [*map(self._packed.get, map(id, values))]
        require(all(packed))
        return packed

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        names: list[Any] = [each[1] if len(each) == 2 else None for each in packed]
        require(are_all(str, names) and self._members.keys() >= {*names})
        return map(self._members.get, names)


class Sequences:
    """Lists, sets, or tuples of any length. The items of all of them form one column."""

    def __init__(self, kind: type, tag: Ext, items: Column) -> None:
        self._kind, self._items = kind, items
        self._head = [] if kind is list else [tag]
        self.height = items.height + 1

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        ordered = map(in_order, values) if self._kind in (set, frozenset) else values
        items = iter(self._items.pack(chain.from_iterable(ordered), seen))
        return [[*self._head, *islice(items, len(each))] for each in values]

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        rows = [each[1:] for each in packed] if self._head else packed
        items = iter(self._items.unpack(chain.from_iterable(rows)))
        return [self._kind(islice(items, len(each))) for each in rows]


class Tuples:
    """Tuples with a column for each position."""

    def __init__(self, tag: Ext, items: Sequence[Column]) -> None:
        self._tag, self._items = tag, items
        self.height = max(each.height for each in items) + 1

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        require({*map(len, values)} == {len(self._items)})
        columns = [column.pack([each[at] for each in values], seen) for at, column in enumerate(self._items)]
        return zip([self._tag] * len(values), *columns, strict=True)

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        require({*map(len, packed)} == {len(self._items) + 1})
        columns = [column.unpack([each[at] for each in packed]) for at, column in enumerate(self._items, 1)]
        return zip(*columns, strict=True)


class Dictionaries:
    """Dictionaries with scalar keys. The values of all of them form one column."""

    def __init__(self, keys: Column, values: Column) -> None:
        self._keys, self._values = keys.scalars, values
        self.height = values.height + 1

    def pack(self, values: list[Any], seen: set[type]) -> Iterable[Any]:
        return self._convert(values, lambda items: self._values.pack(items, seen))

    def unpack(self, packed: list[Any]) -> Iterable[Any]:
        return self._convert(packed, self._values.unpack)

    def _convert(self, rows: list[Any], convert: Callable[[Iterable[Any]], list[Any]]) -> Iterable[Any]:
        require(all(self._keys.issuperset(map(type, batch)) for batch in batches(chain.from_iterable(rows))))
        items = iter(convert(chain.from_iterable(map(dict.values, rows))))
        return [{key: next(items) for key in each} for each in rows]
