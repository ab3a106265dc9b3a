"""The adapter for msgspec's Structs."""

from collections.abc import Collection, Mapping
from copy import deepcopy
from functools import cached_property, lru_cache
from typing import Any

import msgspec

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, Unnoticed, make_field
from pyraft_lite.objects.codec.hints import evaluating


class StructInfo(ClassInfo):
    """Describes a Struct."""

    is_record = True
    lists_fields = True
    is_fillable = False

    @staticmethod
    def accepts(kind: type) -> bool:
        return issubclass(kind, msgspec.Struct)

    def _read_fields(self) -> dict[str, Field]:
        with evaluating(self.kind):
            declared = msgspec.structs.fields(self.kind)
        return {each.name: make_field(each.default, each.default_factory, msgspec.NODEFAULT) for each in declared}

    @property
    def is_frozen(self) -> bool:
        return bool(self.kind.__struct_config__.frozen)

    def check_as_base(self) -> None:
        raise self._not_replicable("a msgspec Struct")

    def attributes(self, value: Any) -> dict[str, Any]:
        return {name: getattr(value, name) for name in value.__struct_fields__}

    def undeclared_attributes(self, value: Any) -> dict[str, Any]:
        kind = type(value)
        if not kind.__dictoffset__:
            return {}
        return {
            name: x for name, x in vars(value).items() if not isinstance(getattr(kind, name, None), cached_property)
        }

    def visible_attributes(self, value: Any) -> dict[str, Any]:
        return self.attributes(value) | self.undeclared_attributes(value)

    def assign(self, target: Any, name: Any, value: Any) -> None:
        if name in target.__struct_fields__:
            msgspec.structs.force_setattr(target, name, value)
        else:
            vars(target)[name] = value

    def build(self, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> Any:
        kind, fields = self.kind, {name: each for name, each in attributes.items() if name in self.fields}
        new = kind(**(deepcopy(fields) if hasattr(kind, "__post_init__") else fields))  # That method may change them.
        for name, each in attributes.items():
            (msgspec.structs.force_setattr if name in fields else setattr)(new, name, each)
        return new


def copy_with(struct: Any, fields: Mapping[str, Any]) -> Any:
    """Returns a copy of a Struct with these fields. Unlike ``structs.replace``, it never runs ``__post_init__``."""
    return set_fields(msgspec.Struct.__copy__(struct), fields)  # type: ignore[attr-defined]


def set_fields(struct: Any, fields: Mapping[str, Any]) -> Any:
    """Assigns fields, even if the Struct is frozen, and returns the Struct."""
    for name, each in fields.items():
        msgspec.structs.force_setattr(struct, name, each)
    return struct


def build_without_hook(kind: Any, fields: Mapping[str, Any]) -> Any:
    """Returns a Struct without running its ``__post_init__``, which msgspec only allows by way of a subclass."""
    new = _without_hook(kind)(**fields)
    _set_class(new, kind)
    return new


_set_class = vars(object)["__class__"].__set__


@lru_cache(1024)
def _without_hook(kind: Any) -> Any:
    return type(kind)(f"Restored{kind.__name__}", (Unnoticed, kind), {"__post_init__": lambda _: None})
