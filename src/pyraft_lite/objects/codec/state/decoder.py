"""Decodes a state that ``encoder`` has encoded, perhaps in an older version.

Nothing that the data names is called, but ``__new__`` and ``__setstate__`` of classes, and data types of the standard
library.
"""

import copyreg
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from functools import cached_property, partial
from itertools import chain, islice
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.classes import Lost, Names, home_of
from pyraft_lite.objects.codec.records import (
    fields_of,
    info_of,
    post_init_of,
    qualify,
)
from pyraft_lite.objects.codec.standard import TEXTS, compile_pattern
from pyraft_lite.objects.codec.state import encoder as tags

_CONTAINERS = frozenset((list, dict))
_set_attribute: Callable[[Any, Any, Any], None] = object.__setattr__


class StoredFields(NamedTuple):
    """The attributes of some objects of a class.

    Attributes:
        kind: The class.
        names: The names of the attributes; None for those of removed fields.
        defaults: The fields that the class did not have then.
        is_simple: All attributes are used, none is in a slot, and there are no defaults.
    """

    kind: type
    names: Sequence[str | None]
    defaults: Sequence[str]
    is_simple: bool


class Decoder:
    """Decodes one state.

    Args:
        names: The names of the program's classes.
        parts: What the encoder returned.
        target: Receives the attributes of the root.
        marks: The fields that have their defaults, by class.
        writers: The root and those of its bases that may have written the parts.
        filled: Receives the fields that the parts lack, and that get their defaults: ``tags`` for a field of the root,
            otherwise ``Row.points``.
        tuples: Receives the classes of the named tuples in the parts, which the marks do not list.
    """

    def __init__(
        self,
        names: Names,
        parts: Sequence[msgspec.Raw | bytes],
        target: object = None,
        marks: Mapping[type, Set[str]] | None = None,
        writers: Sequence[type] = (),
        filled: set[str] | None = None,
        tuples: set[type] | None = None,
    ) -> None:
        self._filled = set() if filled is None else filled
        self._tuples = set() if tuples is None else tuples
        self._writers = writers
        self._names, self._root, self._marks = names, type(target), marks or {}
        self._parts = parts
        self._home = ""  # The module that the data names "", if a base of the root has written it.
        self._target = target  # An empty object whose contents come next.
        self._objects: list[Any] = [] if target is None else [target]
        self._empty: deque[Any] = deque()
        self._definitions: list[Any] = []
        self._decoders: dict[int, Callable[[list[Any]], Any]] = {
            tags.REFERENCE: self._reference,
            tags.LIST: self._list,
            tags.TUPLE: lambda value: tuple(self._rest(value)),
            tags.SET: self._set,
            tags.FROZENSET: lambda value: frozenset(self._rest(value)),
            tags.PAIRS: self._pairs,
            tags.INTEGER: lambda value: int.from_bytes(value[1], "big", signed=True),
            tags.TEXT: lambda value: value[1].decode(errors="surrogatepass"),
            tags.NAME: partial(self._define, self._find),
            tags.MEMBER: partial(self._define, self._member),
            tags.ZONE: partial(self._define, ZoneInfo),
            tags.FACTORY: partial(self._define, self._factory),
            tags.SHAPE: self._shaped,
            tags.NEW: self._reduced,
            tags.CALL: self._reduced,
            tags.CHUNKS: lambda value: self._decoders[value[1]](value),
            tags.DICT: self._dict,
            tags.EMPTY: self._leave,
            tags.WITH_CONTENTS: self._with_contents,
        }

    def decode(self) -> Any:
        """Returns the decoded value. It may have stand-ins: see ``Names.check_lost``.

        Raises:
            StorageError: This version of the program lacks a field of the state.
        """
        try:
            return self._decode(self._part(0))
        finally:
            vars(self).clear()  # Frees the memory, which would else need a garbage collection: it refers to itself.

    def _decode(self, value: Any) -> Any:
        kind = type(value)
        if kind is dict:
            self._objects.append(value)
            for key, each in value.items():
                if type(each) in _CONTAINERS:
                    value[key] = self._decode(each)
            return value
        if kind is not list:
            return value
        tag = value[0]
        if tag < tags.FIRST_DEFINITION:
            return self._decoders[tag](value)
        definition = self._definitions[tag - tags.FIRST_DEFINITION]
        return self._object(definition, value, 1) if type(definition) is StoredFields else definition

    def _leave(self, value: list[Any]) -> Any:
        found = self._begin(self._decode(value[1]))
        self._empty.append(found)
        return found

    def _with_contents(self, value: list[Any]) -> Any:
        first = self._decode(value[1])
        for number in islice(value, 2, None):
            for contents in self._part(number):
                self._target = self._empty.popleft()
                self._decode(contents)
        return first

    def _begin(self, kind: Any) -> Any:
        """Returns an empty object that can be referred to."""
        if self._target is not None:
            found, self._target = self._target, None
            return found
        found = kind.__new__(kind)
        self._objects.append(found)
        return found

    def _rest(self, value: list[Any], start: int = 1) -> Iterator[Any]:
        """Decodes the values from ``start`` on."""
        if value[0] == tags.CHUNKS:
            return chain.from_iterable(self._rest([None, *self._part(number)]) for number in value[2:])
        return (self._decode(each) if type(each) in _CONTAINERS else each for each in value[start:])

    def _part(self, number: int) -> Any:
        return msgspec.msgpack.decode(self._parts[number])

    def _reference(self, value: list[int]) -> Any:
        self._objects.append(None)  # It has a number, too.
        return self._objects[value[1]]

    # -- containers ---------------------------------------------------------------------------------------------------

    def _list(self, value: list[Any]) -> list[Any]:
        found: list[Any] = self._begin(list)
        found.extend(self._rest(value))
        return found

    def _dict(self, value: list[int]) -> dict[Any, Any]:
        """Decodes a large dictionary, which is always in chunks."""
        found: dict[Any, Any] = self._begin(dict)
        for number in value[2:]:
            chunk = self._part(number)
            is_plain = _CONTAINERS.isdisjoint(map(type, chunk.values()))
            found.update(chunk if is_plain else zip(chunk, self._rest([None, *chunk.values()]), strict=True))
        return found

    def _set(self, value: list[Any]) -> set[Any]:
        found: set[Any] = self._begin(set)
        found.update(self._rest(value))
        return found

    def _pairs(self, value: list[Any]) -> dict[Any, Any]:
        found: dict[Any, Any] = self._begin(dict)
        rest = self._rest(value)
        found.update(zip(rest, rest, strict=True))
        return found

    # -- objects ------------------------------------------------------------------------------------------------------

    def _define(self, make: Callable[..., Any], value: list[Any]) -> Any:
        number = len(self._definitions)
        self._definitions.append(None)
        self._definitions[number] = made = make(*self._rest(value))
        return made

    def _find(self, module: str | None, name: str) -> Any:
        return self._names.find(self._home if module == "" else module, name)

    def _member(self, kind: Any, name: str | int) -> Any:
        try:
            return kind[name] if isinstance(name, str) else kind(name)
        except (KeyError, ValueError):
            alternatives = ", or keep the old name as an alias if it was renamed"
            return self._names.stand_in(f"{kind.__qualname__}.{name}", alternatives)

    def _factory(self, kind: type | None, name: str, depth: int) -> Any:
        owner = kind or self._root
        renamed, removed = info_of(owner).changes
        if name in self._marks.get(owner, ()) and name not in {*fields_of(owner), *renamed, *removed}:
            return self._names.stand_in(f"the factory of {owner.__qualname__}.{name}")
        return self._names.factory_at(kind, name, depth)

    def _shaped(self, value: list[Any]) -> Any:
        return self._object(self._define(self._new_fields, value[:4]), value, 4)

    def _new_fields(self, kind: type | None, known: Sequence[str], names: Sequence[str]) -> StoredFields:
        if kind is None:
            self._home = home_of(self._root, self._writers, known)
        stored = _match_fields(self._marks, kind or self._root, known, names)
        self._note_filled(kind, stored.defaults)
        return stored

    def _note_filled(self, kind: type | None, names: Sequence[str]) -> None:
        self._filled.update(qualify(kind, name) if kind else name for name in names)

    def _object(self, stored: StoredFields, value: list[Any], start: int) -> Any:
        kind, names, defaults, is_simple = stored
        if is_simple and self._target is None and _CONTAINERS.isdisjoint(map(type, value)):
            new: Any = object.__new__(kind)
            self._objects.append(new)
            for name, each in zip(names, value[start:], strict=True):
                _set_attribute(new, name, each)  # Needs less memory than to use the dictionary.
            return new
        values = self._rest(value, start)
        if issubclass(kind, msgspec.Struct):  # It needs its attributes from the beginning.
            number = len(self._objects)
            self._objects.append(None)
            attributes = {name: each for name, each in zip(names, values, strict=True) if name is not None}
            self._objects[number] = struct = kind(**attributes)
            for field, each in attributes.items():  # ``__post_init__`` may have changed them.
                msgspec.structs.force_setattr(struct, field, each)
            return struct
        found = self._begin(kind)
        if is_simple:
            vars(found).update(zip(names, values, strict=True))
        else:
            for name, each in zip(names, values, strict=True):
                if name is not None:
                    object.__setattr__(found, name, each)
        for name in defaults:
            object.__setattr__(found, name, info_of(kind).default_for(found, name))
        return found

    def _reduced(self, value: list[Any]) -> Any:
        number = len(self._objects)
        self._objects.append(None)
        kind, args = self._decode(value[1]), self._decode(value[2])
        is_call = value[0] == tags.CALL or kind in TEXTS  # ``Path()`` has no arguments, but needs its ``__init__``.
        call: Any = compile_pattern if kind is re.compile else kind
        try:
            self._objects[number] = found = call(*args) if is_call else kind.__new__(kind, *args)
        except TypeError as error:  # From a NamedTuple, for example.
            text = f"the snapshot has a {kind.__qualname__} that this version of the program cannot construct: {error}"
            raise StorageError(text) from None
        if isinstance(found, tuple):
            self._tuples.add(kind)
            if added := getattr(kind, "_fields", ())[len(args) :]:
                self._note_filled(kind, added)
        if value[3] is value[4] is value[5] is None:  # Complete, as a ``datetime`` is.
            return found
        state, items, pairs = map(self._decode, value[3:])  # A generator would need one more frame per level.
        if state is not None and (added := _set_state(found, state, self._marks)):
            self._note_filled(kind, added)
        if items:
            found.extend(items)
        if pairs:
            rest = iter(pairs)
            for key, each in zip(rest, rest, strict=True):
                found[key] = each
        return found


def _match_fields(
    marks: Mapping[type, Set[str]], kind: type, known: Sequence[str], names: Sequence[str]
) -> StoredFields:
    """Compares the fields that a class had with those of today."""
    declared = fields_of(kind)
    renamed, removed = info_of(kind).changes
    today: list[str | None] = [renamed.get(name, name) for name in names]
    new = declared.keys() - {renamed.get(name, name) for name in (*known, *names)}
    # If there are new fields, a marked field may be one of them by a different name.
    if kind in marks and info_of(kind).is_record and not new:
        made = getattr(getattr(post_init_of(kind), "__code__", None), "co_names", ())  # Attributes of this version.
        removed = removed | {name for name in marks[kind] if name not in made}
    for place, name in enumerate(names):
        if (name in known or name in removed) and today[place] not in declared:
            if name not in removed and not issubclass(kind, Lost):
                text = f"the snapshot has the field {kind.__qualname__}.{name}, which this version of the program lacks"
                raise StorageError(f"{text}; install a newer version, or declare the field as removed or renamed")
            today[place] = None
    defaults = [name for name in declared if name in new]
    for name in defaults:
        if declared[name].default is None:
            raise StorageError(f"the field {kind.__qualname__}.{name} is new: it needs a default")
    has_slots = bool(copyreg._slotnames(kind))  # type: ignore[attr-defined]
    is_simple = None not in today and not has_slots and not defaults and info_of(kind).is_fillable
    return StoredFields(kind, today, defaults, is_simple)


def _set_state(target: Any, state: Any, marks: Mapping[type, Set[str]]) -> Sequence[str]:
    """Sets the state of an object as ``copy`` does. Returns the fields that got their defaults."""
    if hasattr(target, "__setstate__"):
        target.__setstate__(state)
        return _update_fields(target, state, marks) if type(state) is dict else ()
    for attributes in state if type(state) is tuple else (state,):
        for name, each in (attributes or {}).items():
            object.__setattr__(target, name, each)
    return ()


def _update_fields(target: Any, state: dict[str, Any], marks: Mapping[type, Set[str]]) -> Sequence[str]:
    """Applies today's fields to a record that its library has restored.

    Returns the fields that got their defaults.
    """
    kind = type(target)
    info = info_of(kind)
    if getattr(target.__setstate__, "__module__", "") not in info.state_modules:
        return ()
    if (outdated := info.take_outdated(target, state)) is None:
        return ()
    state, others = outdated
    known = [name for name in state if not isinstance(getattr(kind, name, None), cached_property)]
    stored = _match_fields(marks, kind, [name for name in known if not (others and name.startswith("_"))], [*state])
    values = zip(stored.names, state.values(), strict=True)
    info.fill(target, {name: each for name, each in values if name is not None} | others)
    return stored.defaults
