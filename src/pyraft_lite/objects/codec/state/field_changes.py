"""Applies today's fields to a record that a different version of its class has stored."""

import copyreg
from collections.abc import Callable, Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.bytecode import names_in
from pyraft_lite.objects.codec.adapters.base import ClassInfo
from pyraft_lite.objects.codec.classes import Lost
from pyraft_lite.objects.codec.records import fields_of, generic_of, info_of, is_cache, post_init_of


@dataclass
class Writer:
    """What is known about the version of the program that has encoded a state.

    Attributes:
        is_current: It is this process, so no class has changed.
        classes: The root and those of its bases that may have written the state.
        marks: The fields that have their defaults, by class.
        declared: The fields of each model. Snapshots up to 0.13 lack them.
        announced: The fields of the classes in the arguments of commands, by name, on any member of the cluster.
    """

    is_current: bool = False
    classes: Sequence[type] = ()
    marks: Mapping[type, Set[str]] = field(default_factory=dict)
    declared: Mapping[type, Sequence[str]] = field(default_factory=dict)
    announced: Mapping[str, Set[str]] = field(default_factory=dict)

    def marks_of(self, kind: type) -> Set[str]:
        """The marks of a ``Page[Item]`` that has no name are among those of ``Page``."""
        if kind in self.marks:
            return self.marks[kind]
        return self.marks.get(generic_of(kind), frozenset())


class StoredFields(NamedTuple):
    """The attributes of some objects of a class.

    Attributes:
        kind: The class.
        names: The names of the attributes; None for those of removed fields.
        defaults: The fields that the class did not have then.
        is_simple: All attributes are used, none is in a slot or has a descriptor, and there are no defaults.
        assign: Sets an attribute.
    """

    kind: type
    names: Sequence[str | None]
    defaults: Sequence[str]
    is_simple: bool
    assign: Callable[[Any, Any, Any], None]


def match_fields(writer: Writer, kind: type, known: Sequence[str], names: Sequence[str]) -> StoredFields:
    """Compares the fields that a class had with those of today."""
    info, declared = info_of(kind), fields_of(kind)
    renamed, removed = info.changes
    today: list[str | None] = [renamed.get(name, name) for name in names]
    new = declared.keys() - {renamed.get(name, name) for name in (*known, *names)}
    # If there are new fields, a marked field may be one of them by a different name.
    if info.is_record and not new:
        made = names_in(post_init_of(kind))  # Attributes of this version.
        removed = removed | {name for name in writer.marks_of(kind) if name not in made}
    for place, name in enumerate(names):
        if (name in known or name in removed) and today[place] not in declared:
            if name not in removed and not issubclass(kind, Lost):
                text = f"the snapshot has the field {kind.__qualname__}.{name}, which this version of the program lacks"
                declarations = f"renamed_fields = {{{name!r}: 'NEW_NAME'}} or removed_fields = ({name!r},)"
                raise StorageError(f"{text}; install a newer version, or declare {declarations} in its class")
            today[place] = None
    defaults = [name for name in declared if name in new]
    for name in defaults:
        if declared[name].default is None:
            raise StorageError(f"the field {kind.__qualname__}.{name} is new: it needs a default")
    has_slots = bool(copyreg._slotnames(kind))  # type: ignore[attr-defined]
    if any(name in info.shadowed or not isinstance(name, str) for name in today):
        return StoredFields(kind, today, defaults, False, info.assign)
    is_simple = not has_slots and not defaults and info.is_fillable
    return StoredFields(kind, today, defaults, is_simple, object.__setattr__)


def check_defaults(record: Any, names: Sequence[str]) -> None:
    """Raises StorageError if the default of a new field would differ on each node, and after each crash."""
    for name in names:
        if info_of(type(record)).has_varying_default(record, name):
            text = f"the field {type(record).__qualname__}.{name} is new, and its default differs each time"
            raise StorageError(f"{text}: give it a constant default, and set its values in a command")


def update_fields(writer: Writer, target: Any, state: dict[str, Any]) -> Sequence[str]:
    """Updates a record that its library has restored from ``state``. Returns the fields that got their defaults."""
    kind = type(target)
    info = info_of(kind)
    if writer.is_current or getattr(getattr(kind, "__setstate__", None), "__module__", "") not in info.state_modules:
        return ()
    outdated = info.take_outdated(target, state)
    if outdated is None:
        return ()
    attributes, internals = outdated
    if info.is_model:
        return _update_model(writer, info, target, attributes, internals)
    return _refill(writer, target, [name for name in attributes if not is_cache(kind, name)], attributes, internals)


def _refill(
    writer: Writer, target: Any, known: Sequence[str], attributes: dict[str, Any], internals: dict[str, Any]
) -> Sequence[str]:
    info = info_of(type(target))
    stored = match_fields(writer, info.kind, known, [*attributes])
    kept = {name: each for name, each in zip(stored.names, attributes.values(), strict=True) if name is not None}
    info.fill(target, kept | internals, unset=info.fields.keys() - {*stored.defaults})
    check_defaults(target, stored.defaults)
    return stored.defaults


def _update_model(
    writer: Writer, info: ClassInfo, model: Any, attributes: dict[Any, Any], internals: dict[str, Any]
) -> Sequence[str]:
    """A model may lack a field, or have *stray* keys: ``model_copy(update=...)`` accepts any. Both stay as they are."""
    given = internals.get(info.given_slot) or set()
    known = writer.declared.get(info.origin)
    if known is None:
        known = _guess_fields(writer, info, attributes, given)
    strays = {name: attributes.pop(name) for name in [*attributes] if name not in known and name not in info.fields}
    defaults = _refill(writer, model, known, attributes, internals)
    if strays:
        vars(model).update(strays)
        getattr(model, info.given_slot).update(given & strays.keys())
    return defaults


def _guess_fields(writer: Writer, info: ClassInfo, stored: Collection[Any], given: Set[Any]) -> list[str]:
    """Returns the fields that a model had when it was stored with these keys, of which ``given`` were set explicitly.

    In doubt, an unknown key that was set explicitly is a stray one, and so keeps its value.
    """
    renamed, removed = info.changes
    keys = [key for key in stored if isinstance(key, str) and not key.startswith("_") and not is_cache(info.kind, key)]
    former = {*removed, *writer.marks_of(info.kind), *(old for old, new in renamed.items() if new not in stored)}
    unknown = {*keys} - info.fields.keys() - former
    lacking = info.fields.keys() - {renamed.get(key, key) for key in keys}
    announced = writer.announced.get(info.kind.__name__)
    if announced is None:
        if unknown and lacking:  # It looks like a rename that the class does not declare.
            return keys
        announced = info.fields.keys() | (unknown - given)
    strays = unknown - announced
    unset = [name for name in lacking if name in announced and info.fields[name].default is None]
    return [key for key in keys if key not in strays] + unset
