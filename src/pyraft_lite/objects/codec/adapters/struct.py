"""The adapter for msgspec's Structs."""

import logging
from collections.abc import Collection, Mapping
from copy import deepcopy
from functools import cached_property, lru_cache
from typing import Any

import msgspec

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, Unnoticed, make_field
from pyraft_lite.objects.codec.hints import evaluating
from pyraft_lite.objects.codec.standard import SCALARS

logger = logging.getLogger("node")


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


class StructRestorer:
    """Builds the Structs of one state that have a ``__post_init__``, which must not change their stored values.

    The hooks share one copy of each value, so the work is linear even if Structs are nested or share their values.
    """

    def __init__(self) -> None:
        self._copies: dict[int, Any] = {}  # The memo of ``deepcopy``.
        self._saved: dict[int, Any] = {}  # Containers, by id.
        self._failed: set[type] = set()

    def restore(self, kind: Any, fields: dict[str, Any], *, is_complete: bool) -> Any:
        """Returns a Struct with these fields, which the caller keeps alive. Warns once per class if the hook fails."""
        copies = {name: self._copy(each) for name, each in fields.items()}
        adds_attributes = kind.__dictoffset__ or not is_complete  # An index or a view must not refer to copies.
        try:
            new = self._build_on_originals(kind, fields) if adds_attributes else kind(**copies)
        except MemoryError:
            raise
        except Exception as error:
            if kind not in self._failed:
                self._failed.add(kind)
                text = "%s.__post_init__ raised %s, so the value is restored without it: let it accept stored values"
                logger.warning(text, kind.__qualname__, repr(error))
            new = _build_without_hook(kind, fields)
        self._copies[id(new)] = twin = copy_with(new, copies)  # ``deepcopy`` would run the hook again.
        if kind.__dictoffset__:
            vars(twin).update(vars(new))
        return _set_fields(new, fields)

    def _copy(self, value: Any) -> Any:
        if type(value) in SCALARS:
            return value
        try:
            return deepcopy(value, self._copies)
        except Exception:  # A snapshot can store more than ``deepcopy`` can copy, such as a memoryview.
            self._copies[id(value)] = value
            return value

    def _build_on_originals(self, kind: Any, fields: dict[str, Any]) -> Any:
        """Runs the hook, and reverts its changes to the lists, dictionaries and sets that no other hook has had."""
        waiting, saved = [*fields.values()], []
        while waiting:
            value = waiting.pop()
            if type(value) in (list, dict, set) and id(value) not in self._saved:
                self._saved[id(value)] = value
                saved.append((value, value.copy()))
                waiting += value.values() if type(value) is dict else value
        try:
            return kind(**fields)
        finally:
            for value, contents in saved:
                value.clear()
                refill = value.extend if type(value) is list else value.update
                refill(contents)


def copy_with(struct: Any, fields: Mapping[str, Any]) -> Any:
    """Returns a copy of a Struct with these fields. Unlike ``structs.replace``, it never runs ``__post_init__``."""
    return _set_fields(msgspec.Struct.__copy__(struct), fields)  # type: ignore[attr-defined]


def _set_fields(struct: Any, fields: Mapping[str, Any]) -> Any:
    for name, each in fields.items():
        msgspec.structs.force_setattr(struct, name, each)
    return struct


def _build_without_hook(kind: Any, fields: Mapping[str, Any]) -> Any:
    """Returns a Struct without running its ``__post_init__``, which msgspec only allows by way of a subclass."""
    new = _without_hook(kind)(**fields)
    _set_class(new, kind)
    return new


_set_class = vars(object)["__class__"].__set__


@lru_cache(1024)
def _without_hook(kind: Any) -> Any:
    return type(kind)(f"Restored{kind.__name__}", (Unnoticed, kind), {"__post_init__": lambda _: None})
