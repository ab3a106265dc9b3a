"""Encodes the state of a replicated object by what its values are, not by how they are annotated.

A decoded state equals the encoded one: the types of all values, their order, and objects that are in several places.

The encoding is MessagePack. Plain values, and dictionaries with plain keys, stand for themselves. An array stands for
any other value, and begins with a tag. Objects that can be in several places have numbers, in the order in which they
begin. So have classes, constants and the names of attributes, which are defined where they are used first.

Objects may refer to each other in long chains, which recursion could not follow. So the contents of an object on a low
level follow after the value, in the order in which these objects begin.

From cluster version 4, a last part has the marks: for each record class, the fields that have their defaults in all its
objects. A version of the class that lacks such a field can ignore it.
"""

import copyreg
import re
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import closing
from enum import Enum
from functools import partial
from heapq import merge
from itertools import chain, islice
from math import copysign
from sys import getrefcount
from types import BuiltinFunctionType, FunctionType
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from pyraft_lite.objects.codec.adapters.base import ClassInfo
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.records import (
    attributes_of,
    fields_of,
    fixed_defaults,
    has_only_attributes,
    info_of,
    qualify,
    stored_fields,
)
from pyraft_lite.objects.codec.standard import LEAVES, SCALARS, STANDARD

# The tags. Higher numbers are definitions. All numbers are part of the format.
REFERENCE, LIST, TUPLE, SET, FROZENSET, PAIRS, INTEGER, TEXT = range(8)
NAME, MEMBER, ZONE, FACTORY, SHAPE, NEW, CALL, CHUNKS, DICT, EMPTY, WITH_CONTENTS = range(8, 19)
FIRST_DEFINITION = 32

_OPAQUE = re.Pattern, memoryview, msgspec.Raw, msgspec.msgpack.Ext, msgspec.UnsetType  # They do not reduce to parts.
_PLAIN = frozenset(SCALARS)
are_scalars = _PLAIN.issuperset

_CHUNK = 1000
"""Items of a container that are encoded together. Other threads run in between, and little memory is needed."""

_LEVELS = 50
"""Levels from which on the contents of objects are encoded later."""

_MAX_LEVELS, _MAX_OBJECTS = 150, 110
"""Levels of objects that must be whole from the beginning, such as tuples. Decoding them needs no deeper recursion.
The second limit omits the levels within a reduced object, and admits all that a call can carry."""

_pack = msgspec.msgpack.Encoder().encode
_CANNOT_PACK = (OverflowError, UnicodeEncodeError)


class Encoder:
    """Encodes one state.

    Args:
        names: The names of the program's classes.
        check: Called for each chunk. It can raise an exception.
        marks: Whether ``encode_root`` appends the marks.
        valued: Receives the opposite of the marks, the fields that hold more than their defaults: ``tags`` for a field
            of the root, otherwise ``Row.points``.
    """

    def __init__(
        self, names: Names, check: Callable[[], object] = bool, *, marks: bool = False, valued: set[str] | None = None
    ) -> None:
        self._valued = set() if valued is None else valued
        self._has_marks = marks
        self._fields_of = fields_of if marks else stored_fields
        # The fields that are unchanged so far, and their defaults.
        self._marked: dict[type, list[tuple[str, Any]]] = {}
        self._mutable: dict[tuple[type, str], list[object]] = defaultdict(list)  # The mutable parts of their values.
        self._check = check
        self._chunks: list[bytes] = []
        self._names = names
        self._count = 0
        self._numbers: dict[int, int] = {}  # Of objects, by id. Negative once an object is in several places.
        self._unshared: object = None  # An object that is in one place only, so that nothing can refer to it.
        self._temporary: list[object] = []  # Keeps their ids from being used again.
        self._definitions: dict[object, int] = {}
        self._level = self._inner_levels = 0
        self._is_whole = False  # Nothing may be left for later.
        self._later: deque[Any] = deque()  # Objects without their contents.
        self._unfinished: set[int] = set()  # Ids of objects to which nothing can refer yet.
        self._contents: dict[type, Callable[[Any], Any]] = {  # Of objects that can be empty at first.
            list: partial(self._items, LIST),
            dict: self._pairs,
        }
        self._rules: dict[type, Callable[[Any], Any]] = {
            list: lambda value: self._reference(value) or self._items(LIST, value),
            tuple: partial(self._items, TUPLE),
            set: lambda value: self._reference(value) or self._items(SET, in_order(value)),
            frozenset: lambda value: self._items(FROZENSET, in_order(value)),
            dict: self._dict,
            ZoneInfo: lambda value: self._define(("zone", value.key), ZONE, value.key),
            FunctionType: self._function,
            **dict.fromkeys(_OPAQUE, lambda value: self._reference(value) or self._opaque(value)),
        }

    def encode(self, value: Any) -> tuple[bytes, ...]:
        """Returns the encoded value, and after it the chunks of large containers, to which it refers by number.

        Raises:
            TypeError: It has a part that cannot be stored.
        """
        with closing(self):
            return self._finish(self._encode(value))

    def encode_root(self, value: object, attributes: Mapping[str, Any]) -> tuple[bytes, ...]:
        """Returns an encoded object that has only these attributes. The decoder must know its class."""
        self._numbers[id(value)], self._count = 0, 1
        names, kind = tuple(attributes), type(value)
        with closing(self):
            self._unmark(kind, attributes)
            root = self._define((kind, names), SHAPE, None, tuple(self._fields_of(kind)), names, *attributes.values())
            parts = self._finish(root)
            return (*parts, self._encode_marks(kind, names)) if self._has_marks else parts

    def close(self) -> None:
        """Frees the memory at once. The encoder refers to itself, so this would else need a garbage collection."""
        vars(self).clear()

    def _finish(self, encoded: Any) -> tuple[bytes, ...]:
        """Adds the contents that were left for later."""
        if self._later:
            encoded = [WITH_CONTENTS, encoded, *self._chunked(LIST, self._encode_later(), list)[2:]]
        return _pack_any(encoded), *self._chunks

    def _encode_later(self) -> Iterator[Any]:
        while self._later:
            value = self._later.popleft()
            yield self._contents[type(value)](value)

    def _encode(self, value: Any) -> Any:
        kind = type(value)
        if kind in _PLAIN:
            return value
        if self._level >= _LEVELS and kind in self._contents and not self._is_whole:
            return self._leave(value)
        rule = self._rules.get(kind)
        if rule is None:
            rule = self._rules[kind] = self._rule_for(kind, value)
        if self._level >= _MAX_LEVELS and self._level - self._inner_levels >= _MAX_OBJECTS:
            raise TypeError(f"objects of the class {kind.__qualname__} are nested too deeply: use a list")
        self._level += 1
        encoded = rule(value)
        self._level -= 1
        return encoded

    def _leave(self, value: object) -> list[Any]:
        """Encodes an object without its contents."""
        if reference := self._reference(value):
            return reference
        self._later.append(value)
        return [EMPTY, self._named(type(value))]

    def _rule_for(self, kind: type, value: Any) -> Callable[[Any], Any]:
        if issubclass(kind, type):
            return self._named
        if issubclass(kind, Enum):
            return self._member
        if kind is object:
            raise TypeError("a plain object() is not the same object after a restart: use None or a member of an Enum")
        if not has_only_attributes(value):
            return self._reduced
        self._names.add_factories(kind)
        info = info_of(kind)
        if not info.is_fillable:
            return partial(self._unfillable, info)
        caches_hash = info.hash_cache in info.attributes(value)
        has_extras = hasattr(kind, "__slots__") or hasattr(kind, "__class_getitem__") or caches_hash
        read: Callable[[Any], Any] = info.attributes if has_extras else vars  # The second is faster.
        if _is_mutable(kind):  # Else a set or dictionary needs the contents at once.
            self._contents[kind] = lambda value: self._shaped(kind, read(value))
        return lambda value: self._reference(value) or self._shaped(kind, read(value))

    def _reference(self, value: object) -> list[int] | None:
        """Returns a reference to an object that has a number; else gives it one."""
        new = self._count
        self._count += 1
        if value is self._unshared:
            return None
        number = self._numbers.setdefault(id(value), new)
        if id(value) in self._unfinished:
            raise TypeError(f"an object of the class {type(value).__qualname__} contains itself: use a dataclass")
        if number == new:
            return None
        self._numbers[id(value)] = -abs(number)
        return [REFERENCE, abs(number)]

    def _defined(self, key: object) -> list[int] | None:
        """Returns a reference to an existing definition, which saves the caller from computing its content."""
        number = self._definitions.get(key)
        return None if number is None else [number]

    def _define(self, key: object, tag: int, *content: object) -> list[Any]:
        """Returns a reference to a definition; or the definition, where it is used first."""
        if reference := self._defined(key):
            return reference
        self._definitions[key] = FIRST_DEFINITION + len(self._definitions)
        return [tag, *map(self._encode, content)]

    # -- containers ---------------------------------------------------------------------------------------------------

    def _items(self, tag: int, values: Sequence[Any]) -> Any:
        if len(values) <= _CHUNK:
            return [tag, *values] if are_scalars(map(type, values)) else [tag, *map(self._encode, values)]
        return self._chunked(tag, self._encode_items(values) if tag == LIST else map(self._encode, values), list)

    def _encode_items(self, values: Iterable[Any]) -> Iterator[Any]:
        """Encodes the values of a list or dictionary. To remember them all would take 100 MB for a million.

        ``map`` counts in C, where an unshared value has two references: the container's, and its own. A debugger can
        only add more, and then the value is remembered.
        """
        for references, value in _with_counts(values):
            self._unshared = value if references == 2 and _CAN_TRUST_COUNTS else None
            yield self._encode(value)

    def _dict(self, value: dict[Any, Any]) -> Any:
        if reference := self._reference(value):
            return reference
        if not _can_be_keys(value):
            return self._pairs(value)
        if _has_only_scalars(value.values()):
            return value if len(value) <= _CHUNK else self._chunked(DICT, iter(value.items()), dict)
        items = zip(value, self._encode_items(value.values()), strict=True)
        return dict(items) if len(value) <= _CHUNK else self._chunked(DICT, items, dict)

    def _pairs(self, value: dict[Any, Any]) -> Any:
        each = chain.from_iterable(value.items())
        return (
            self._items(PAIRS, [*each]) if len(value) <= _CHUNK else self._chunked(PAIRS, map(self._encode, each), list)
        )

    def _chunked(self, tag: int, items: Iterator[Any], kind: Callable[[Iterator[Any]], Any]) -> list[int]:
        numbers = []
        while chunk := kind(islice(items, _CHUNK)):
            self._check()
            packed = _pack_any(chunk)
            self._chunks.append(packed)
            numbers.append(len(self._chunks))
        return [CHUNKS, tag, *numbers]

    # -- objects ------------------------------------------------------------------------------------------------------

    def _shaped(self, kind: type, attributes: Mapping[str, Any]) -> list[Any]:
        """Encodes an object by its attributes. Their names are defined once."""
        names, values = tuple(attributes), attributes.values()
        if (number := self._definitions.get((kind, names))) is None:
            self._unmark(kind, attributes)
            return self._define((kind, names), SHAPE, kind, tuple(self._fields_of(kind)), names, *values)
        for name, default in self._marked[kind]:  # Saves a call in the common cases.
            value = attributes.get(name, self)
            if value is default:
                continue
            is_equal = type(value) is type(default) in _PLAIN and value == default
            if not is_equal or (value == 0 and copysign(1, value) != copysign(1, default)):
                self._compare(kind, name, value, default)
        encoded = [number]
        for value in values:  # Faster than ``map``. In Python 3.11, a comprehension needs one more frame per level.
            encoded.append(value if type(value) in _PLAIN else self._encode(value))  # noqa: PERF401
        return encoded

    def _unfillable(self, info: ClassInfo, value: object) -> list[Any]:
        """Encodes a record that is constructed from its attributes, so they cannot refer to it."""
        if reference := self._reference(value):
            return reference
        self._unfinished.add(id(value))
        encoded = self._shaped(type(value), info.attributes(value))
        self._unfinished.remove(id(value))
        return encoded

    def _named(self, value: Any) -> list[Any]:
        """Encodes a class or function by its name."""
        return self._defined(value) or self._define(value, NAME, *self._names.of(value))

    def _member(self, value: Enum) -> list[Any]:
        if reference := self._defined(id(value)):
            return reference
        is_member = value.name in type(value).__members__  # Else it is a combination of flags.
        return self._define(id(value), MEMBER, type(value), value.name if is_member else value.value)

    def _reduced(self, value: Any) -> Any:
        """Encodes the parts into which ``copy`` would take an object."""
        if reference := self._reference(value):
            return reference
        kind, tag = type(value), CALL
        try:
            build, args, *rest = value.__reduce_ex__(4)
        except (TypeError, ValueError):
            build = None
        else:
            if build is copyreg.__newobj__:  # type: ignore[attr-defined]
                build, tag, args = args[0], NEW, args[1:]
            elif isinstance(value, BaseException) or not args:
                tag = NEW
        if build is not kind or (tag == CALL and STANDARD.get(kind.__name__) is not kind):
            text = f"an object of the class {kind.__qualname__} cannot be stored"
            raise TypeError(f"{text}: use a dataclass or another kind of data")
        if self._marked.get(kind, True):
            self._unmark(kind, attributes_of(value))
        state, items, pairs = [*rest, None, None, None][:3]
        lists = [items and [*items], pairs and [each for pair in pairs for each in pair]]
        self._temporary.append((args, state, lists))
        self._unfinished.add(id(value))
        was_whole, self._is_whole = self._is_whole, True  # The object may copy its arguments.
        self._inner_levels += (inner := 1 + (type(state) is dict and "__dict__" in state))
        encoded = [tag, self._named(kind), self._encode(args)]
        self._unfinished.remove(id(value))
        encoded.append(self._encode(state))
        self._is_whole, self._inner_levels = was_whole, self._inner_levels - inner
        if items is None and pairs is None:
            return [*encoded, None, None]
        return [*encoded, *(each if each is None else self._rules[list](each) for each in lists)]

    def _opaque(self, value: Any) -> list[Any]:
        build = re.compile if type(value) is re.Pattern else type(value)
        return [CALL, self._named(build), [TUPLE, *LEAVES[type(value)][0](value)], None, None, None]

    def _function(self, value: FunctionType) -> list[Any]:
        place = self._names.place_of(value)
        return self._define(place, FACTORY, *place) if place else self._named(value)

    # -- marks --------------------------------------------------------------------------------------------------------

    def _unmark(self, kind: type, attributes: Mapping[str, Any]) -> None:
        """Removes the marks of the fields that do not have their defaults in this object."""
        if (marked := self._marked.get(kind)) is None:
            marked = self._marked[kind] = [*fixed_defaults(kind).items()] if self._has_marks else []
        for name, default in marked:
            self._compare(kind, name, attributes.get(name, self), default)

    def _compare(self, kind: type, name: str, value: object, default: object) -> None:
        try:
            is_default = _is_same(value, default, self._mutable[kind, name])
        except Exception:  # The default has a cycle, or the user's ``__len__`` or ``__getstate__`` has failed.
            is_default = False
        if not is_default:
            self._marked[kind] = [each for each in self._marked[kind] if each[0] != name]

    def _encode_marks(self, root: type, attributes: Sequence[str]) -> bytes:
        """Omits fields whose values are also in other places, since a new default would not be shared."""
        marks = []
        for kind in self._marked:
            names = [name for name, _ in self._marked[kind] if not any(map(self._is_shared, self._mutable[kind, name]))]
            if fields_of(kind):
                marks.append((None if kind is root else self._names.of(kind), names))
            if kind is root:
                self._valued.update({*attributes} - {*names})
            else:
                declared = info_of(kind).fields
                self._valued.update(qualify(kind, name) for name in declared if name not in names)
        return _pack(marks)

    def _is_shared(self, value: object) -> bool:
        return self._numbers.get(id(value), 0) < 0


def _is_mutable(kind: Any) -> bool:
    return kind.__hash__ in (None, object.__hash__)


def _is_same(value: Any, default: Any, mutable: list[object]) -> bool:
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
    if _is_mutable(kind):
        if value is default and value:  # A command may have changed the default itself.
            return False
        mutable.append(value)
    return all(_is_same(*pair, mutable) for pair in zip(_parts_of(value), _parts_of(default), strict=True))


def _parts_of(value: Any) -> Any:
    kind = type(value)
    if kind in (list, tuple, dict):
        return value.items() if kind is dict else value
    if kind in (set, frozenset):
        return in_order(value)
    if info_of(kind).is_model or has_only_attributes(value):
        return attributes_of(value).items()
    return [tuple(each) if isinstance(each, Iterator) else each for each in value.__reduce_ex__(4)]


def find_path(names: Names, value: Any, attributes: Mapping[str, Any]) -> str:
    """Returns where in an object the value is that cannot be stored."""
    path, children = type(value).__name__, [(f".{name}", each) for name, each in attributes.items()]
    seen = set()
    while children and len(path) < _LONGEST_PATH:
        step, child = children.pop(0)
        if id(child) in seen:
            continue
        seen.add(id(child))
        try:
            Encoder(names).encode(child)
        except (TypeError, RecursionError):
            path += step
            children = _children(child)
    return path


def _children(value: Any) -> list[tuple[str, Any]]:
    """Returns the values in a value, with the expressions that lead to them."""
    if isinstance(value, dict):
        return [(f"[{key!r:.100}]", each) for key, each in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return [(f"[{number}]", each) for number, each in enumerate(value)]
    return [(f".{name}", each) for name, each in attributes_of(value).items()] if has_only_attributes(value) else []


def _pack_any(value: Any) -> bytes:
    """Encodes a value that may have numbers and texts for which MessagePack has no form."""
    try:
        return _pack(value)
    except _CANNOT_PACK:
        return _pack(_escape(value))


def _has_only_scalars(values: Collection[Any]) -> bool:
    if len(values) > _CHUNK:
        return all(map(_has_only_scalars, _chunks_of(values)))
    return are_scalars(map(type, values))


def _can_be_keys(values: Collection[Any]) -> bool:
    """Returns whether a dictionary with these keys stands for itself."""
    if len(values) > _CHUNK:
        return all(map(_can_be_keys, _chunks_of(values)))
    return are_scalars(map(type, values)) and can_pack([*values])


def _chunks_of(values: Iterable[Any]) -> Iterator[list[Any]]:
    """Other threads can run between two chunks, but not while C code handles a million values."""
    rest = iter(values)
    while chunk := [*islice(rest, _CHUNK)]:
        yield chunk


def can_pack(value: Any) -> bool:
    """Returns False for integers and strings that MessagePack cannot represent."""
    try:
        _pack(value)
    except _CANNOT_PACK:
        return False
    return True


def _escape(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [*map(_escape, value)]
    if isinstance(value, dict):
        return {key: _escape(each) for key, each in value.items()}
    if type(value) is int and not can_pack(value):
        return [INTEGER, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True)]
    if type(value) is str and not can_pack(value):
        return [TEXT, value.encode(errors="surrogatepass")]
    return value


def in_order(values: set[Any] | frozenset[Any]) -> list[Any]:
    """Returns the elements of a set in an order that is the same on all nodes."""
    if len(values) <= _CHUNK and {*map(type, values)} == {str}:  # Common, and merging would take most of the time.
        return sorted(values)
    kinds = {kind for chunk in _chunks_of(values) for kind in {*map(type, chunk)}}
    key = None if len(kinds) == 1 and are_scalars(kinds) else _text_of
    return [*merge(*(sorted(chunk, key=key) for chunk in _chunks_of(values)), key=key)]


def _text_of(value: Any, levels: int = 3) -> str:
    """Returns a text by which elements are sorted. It does not go deep, since they may refer to each other."""
    kind: Any = type(value)
    parts: Iterable[Any]
    if isinstance(value, tuple | frozenset):
        parts = value
    elif _sorts_by_attributes(value):
        parts = attributes_of(value).values()
    else:
        return kind.__name__ if isinstance(value, _CONTAINERS) else repr(value)
    texts = [_text_of(each, levels - 1) for each in parts] if levels else []
    return f"{kind.__name__}{sorted(texts) if isinstance(value, frozenset) else texts}"


def _sorts_by_attributes(value: object) -> bool:
    """The choice is part of the format, including that for elements that are classes themselves."""
    if isinstance(value, type):
        return info_of(value).lists_fields and info_of(value).is_fillable
    return info_of(type(value)).lists_fields or type(value).__repr__ is object.__repr__


def _with_counts(values: Iterable[Any]) -> Iterator[tuple[int, Any]]:
    return zip(map(getrefcount, values), values, strict=True)


_PROBES: list[Iterable[object]] = [[[], *[[]] * 2], dict(enumerate([[], *[[]] * 2])).values()]  # Unshared, then shared.
_CAN_TRUST_COUNTS = all([count == 2 for count, _ in _with_counts(each)] == [True, False, False] for each in _PROBES)
"""Whether this interpreter counts references as ``_encode_items`` expects. Otherwise every object is remembered."""

_LONGEST_PATH = 200

_CONTAINERS = (list, dict, set, deque)

_CONSTANTS = (type, Enum, ZoneInfo, FunctionType, BuiltinFunctionType)
