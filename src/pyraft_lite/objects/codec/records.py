"""Records: instances of classes with named fields, which are dataclasses, Structs, attrs classes and pydantic models.

Neither pydantic nor attrs is imported here. A program that has their classes has imported them.
"""

import builtins
import copyreg
import dataclasses
import logging
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import MISSING, is_dataclass
from enum import Enum
from functools import cached_property, partial, wraps
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from pyraft_lite.objects.codec.hints import evaluating

MODEL_SLOTS = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")
"""The attributes that a pydantic model has besides its fields."""

HASH = "_attrs_cached_hash"
"""With ``cache_hash``, attrs needs this attribute. It is None until the hash is computed."""

logger = logging.getLogger("node")

T = TypeVar("T")


def _cached(function: Callable[[type], T]) -> Callable[[type], T]:
    """Caches a function of classes. It must not keep them alive: see ``Names.check_lost``."""
    results: WeakKeyDictionary[type, T] = WeakKeyDictionary()

    @wraps(function)
    def find(kind: type) -> T:
        if (found := results.get(kind)) is None:
            found = results[kind] = function(kind)
        return found

    return find


class Field(NamedTuple):
    """A declared field.

    Attributes:
        default: Returns the default for an object that has the preceding fields; None if there is no default.
        constant: The default, if it is known without running code of the program; otherwise ``MISSING``.
        factory: The function or class that makes the default, if there is one.
    """

    default: Callable[[Any], Any] | None
    constant: Any = MISSING
    factory: Any = None


def is_model(kind: type) -> bool:
    """Returns whether a class is a model of pydantic 2."""
    return issubclass(kind, getattr(sys.modules.get("pydantic.main"), "BaseModel", ())) and hasattr(kind, "model_dump")


def is_record(kind: type) -> bool:
    """Returns whether a class declares fields."""
    return is_dataclass(kind) or issubclass(kind, msgspec.Struct) or hasattr(kind, "__attrs_attrs__") or is_model(kind)


def post_init_name(kind: type) -> str:
    """Returns the name of the method that completes a new record. The class need not have it."""
    is_attrs = hasattr(kind, "__attrs_attrs__") and "__dataclass_fields__" not in vars(kind)
    names = ("__attrs_post_init__", "__post_init__") if is_attrs else ("__post_init__", "__attrs_post_init__")
    return next((name for name in names if hasattr(kind, name)), names[0])


def post_init_of(kind: type) -> Callable[[Any], object] | None:
    """Returns the method that completes a new record, if there is one."""
    return getattr(kind, post_init_name(kind), None)


def generic_of(kind: Any) -> Any:
    """Returns ``Page`` for pydantic's classes ``Page`` and ``Page[Item]``, whose instances are equal."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def is_cache(kind: type, name: str) -> bool:
    """Returns whether an attribute is added by Python, so that only some nodes may have it."""
    return name == "__orig_class__" or isinstance(getattr(kind, name, None), cached_property)


def stored_fields(kind: type) -> dict[str, Field]:
    """Returns the fields of a class that snapshots list. Nodes up to 0.11 would reject those of other records."""
    return fields_of(kind) if is_dataclass(kind) or issubclass(kind, msgspec.Struct) else {}


@_cached
def fields_of(kind: type) -> dict[str, Field]:
    """Returns the fields that a class declares, in order."""
    return dict(_fields(kind))


def _fields(kind: Any) -> Iterator[tuple[str, Field]]:
    if is_model(kind):
        for name, info in kind.model_fields.items():
            yield name, _model_field(info)
    elif is_dataclass(kind):
        for each in dataclasses.fields(kind):
            is_info = hasattr(each.default, "get_default")  # pydantic.Field() in a dataclass.
            yield each.name, _model_field(each.default) if is_info else _field(each.default, each.default_factory)
    elif issubclass(kind, msgspec.Struct):
        with evaluating(kind):
            declared = msgspec.structs.fields(kind)
        for found in declared:
            yield found.name, _field(found.default, found.default_factory, msgspec.NODEFAULT)
    for each in getattr(kind, "__attrs_attrs__", ()):
        default, nothing = each.default, sys.modules["attr"].NOTHING
        if not hasattr(default, "takes_self"):
            yield each.name, _field(default, nothing, nothing)
        else:
            field = _field(MISSING, default.factory)
            yield each.name, Field(default.factory, MISSING, default.factory) if default.takes_self else field


def _field(value: Any, factory: Any, missing: Any = MISSING) -> Field:
    if value is not missing:
        return Field(lambda _: value, value)
    if factory is missing:
        return Field(None)
    return Field(lambda _: factory(), factory() if factory in (list, dict, set, frozenset, tuple) else MISSING, factory)


def _model_field(info: Any) -> Field:
    if info.is_required():
        return Field(None)
    constant = _field(MISSING, info.default_factory).constant if info.default_factory else info.default
    make = partial(info.get_default, call_default_factory=True)
    return Field(lambda owner: make(validated_data=attributes_of(owner)), constant, info.default_factory)


def fixed_defaults(kind: type) -> dict[str, Any]:
    """Returns the defaults that are the same on every node and at any time, by field."""
    found = {}
    for name, field in fields_of(kind).items():
        if field.default is not None and _is_deterministic(field.factory):
            with suppress(Exception):  # The factory may need the other fields.
                found[name] = field.default(None)
    return found


def _is_deterministic(factory: Any, callers: tuple[object, ...] = ()) -> bool:
    """Returns whether a factory uses only literals, enum members and constructors.

    It is not run: it may have side effects, and two equal results of ``date.today`` would prove nothing.
    """
    if factory is None or isinstance(factory, Enum) or factory in callers:
        return True
    if isinstance(factory, partial):
        used = [factory.func]
    elif isinstance(factory, type):
        used = [field.factory for field in fields_of(factory).values() if field.factory]
    elif isinstance(factory, FunctionType) and not factory.__closure__:
        names, scope = factory.__code__.co_names, vars(builtins) | factory.__globals__
        for each in map(scope.get, names):  # The later names may be its attributes.
            scope |= vars(each) if isinstance(each, ModuleType) else getattr(each, "__members__", {})
        used = [scope.get(name, MISSING) for name in names if not isinstance(scope.get(name), ModuleType)]
    else:
        return False
    return all(each is not None and _is_deterministic(each, (*callers, factory)) for each in used)


@_cached
def changes_of(kind: type) -> tuple[dict[str, str], set[str]]:
    """Returns the fields that a class and its bases declare as renamed, with their new names, and those removed.

    Raises:
        TypeError: A declaration is invalid.
    """
    renamed: dict[str, str] = {}
    removed: set[str] = set()
    declared = fields_of(kind)
    for each in reversed(kind.__mro__):
        new, old = vars(each).get("renamed_fields", {}), vars(each).get("removed_fields", ())
        if not isinstance(new, dict):
            raise TypeError(f"{each.__qualname__}.renamed_fields must be a dictionary, such as {{'old': 'new'}}")
        if isinstance(old, str) or not isinstance(old, Collection):
            raise TypeError(f"{each.__qualname__}.removed_fields must be a tuple of names, such as ('old',)")
        renamed |= new
        removed |= {*old}
    for name in {"renamed_fields", "removed_fields"} & declared.keys():
        raise TypeError(f"{kind.__qualname__}.{name} must have no annotation, which makes it a field")
    for name in (*renamed, *removed):
        if name in declared:
            text = f"{kind.__qualname__}.{name} is a field: it must not be in renamed_fields or removed_fields"
            raise TypeError(text)
    for name, today in renamed.items():
        if today not in declared:
            raise TypeError(f"{kind.__qualname__}.renamed_fields: {name!r} became {today!r}, which is not a field")
    return renamed, removed


def default_for(target: Any, name: str) -> Any:
    """Returns the default of a field that a stored record lacks. Warns once if it is not the same each time."""
    kind = type(target)
    make: Any = fields_of(kind)[name].default
    value = make(target)
    if (kind, name) not in _tried:
        _tried.add((kind, name))
        again = make(target)
        with suppress(Exception):  # The user's ``__eq__`` must not fail a restore.
            if again != value and " at 0x" not in repr(value):
                text = "%s.%s is new, and its default differs each time, so nodes diverge: give it a constant default"
                logger.error(text, kind.__qualname__, name)
    return value


_tried: set[tuple[type, str]] = set()


def fill(target: Any, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> None:
    """Sets the attributes of an empty record, without its validators. Fields that they lack get their defaults."""
    kind = type(target)
    fields = fields_of(kind)
    for name, field in fields.items():
        if name in attributes:
            object.__setattr__(target, name, attributes[name])
        elif field.default is not None and name not in unset:
            object.__setattr__(target, name, default_for(target, name))
    for name, value in attributes.items():
        if name not in fields and name not in MODEL_SLOTS:
            object.__setattr__(target, name, None if name == HASH else value)  # 0.12.0 has logged hashes.
    if is_model(kind):
        _fill_model(target, *map(attributes.get, MODEL_SLOTS))


def _fill_model(model: Any, given: Any, extra: Any, private: Any) -> None:
    kind = type(model)
    if kind.model_config.get("extra") == "allow":
        extra = extra or {}
    for name, info in kind.__private_attributes__.items():
        private = {} if private is None else private
        if name not in private and info.default_factory is not None:
            takes_data = getattr(info, "default_factory_takes_validated_data", False)
            private[name] = info.default_factory(vars(model) | private) if takes_data else info.default_factory()
        elif name not in private and info.default is not sys.modules["pydantic_core"].PydanticUndefined:
            private[name] = info.get_default()
    renamed, _ = changes_of(kind)
    given = {renamed.get(name, name) for name in given or ()} & {*fields_of(kind), *(extra or ())}
    for slot, value in zip(MODEL_SLOTS, (given, extra, private), strict=True):
        if value is not None or not kind.__pydantic_root_model__:  # Its class has them.
            object.__setattr__(model, slot, value)


def attributes_of(value: Any) -> dict[str, Any]:
    """Returns the attributes of an object, also those in slots."""
    if isinstance(value, msgspec.Struct):
        return {name: getattr(value, name) for name in value.__struct_fields__}
    state: Any = _attrs_state(value) if hasattr(type(value), "__attrs_attrs__") else object.__getstate__(value)
    if type(state) is tuple:
        state = {**(state[0] or {}), **state[1]}
    if state and "__orig_class__" in state:  # Python adds it to objects of ``Kind[int]()``, and nothing depends on it.
        return {name: each for name, each in state.items() if name != "__orig_class__"}
    return state or {}


def _attrs_state(value: Any) -> dict[str, Any]:
    """Neither computes a cached property, nor returns a cached hash, which differs between processes."""
    slots = {name: getattr(value, name) for name in _data_slots(type(value)) if hasattr(value, name)}
    state = (vars(value) if type(value).__dictoffset__ else {}) | slots
    return state | {HASH: None} if HASH in state else state


@_cached
def _data_slots(kind: type) -> list[str]:
    """attrs turns a ``cached_property`` into a slot, which ``__getattr__`` fills."""
    bases = [vars(each) for each in kind.__mro__ if {"__attrs_attrs__", "__getattr__"} <= vars(each).keys()]
    caches = {name for each in bases for name in each.get("__slots__", ())} - {*fields_of(kind), HASH}
    return [name for name in copyreg._slotnames(kind) if name not in caches]  # type: ignore[attr-defined]


def has_only_attributes(value: Any) -> bool:
    """Returns whether an object, and all others of its class, consist of their attributes."""
    kind = type(value)
    if issubclass(kind, msgspec.Struct):
        return True
    try:
        value.__reduce_ex__(4)  # Fails for objects with hidden parts.
    except Exception:
        return False
    own = (getattr(kind, name, None) for name in ("__getstate__", "__setstate__"))
    return (
        all(getattr(kind, name) is getattr(object, name) for name in ("__new__", "__reduce__", "__reduce_ex__"))
        and not any(hasattr(kind, name) for name in ("__getnewargs__", "__getnewargs_ex__"))
        and all(each in (None, object.__getstate__) or each.__module__ == "dataclasses" for each in own)
    )
