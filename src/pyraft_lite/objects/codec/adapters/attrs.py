"""The adapter for attrs classes."""

import copyreg
import sys
from collections.abc import Collection, Mapping
from dataclasses import MISSING, fields
from functools import cached_property
from typing import Any

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, make_field

_HASH = "_attrs_cached_hash"
"""With ``cache_hash``, attrs needs this attribute. It is None until the hash is computed."""


class AttrsInfo(ClassInfo):
    """Describes an attrs class. Its instances are read without their caches, which differ between processes."""

    marker = "__attrs_attrs__"
    is_record = True
    hash_cache = _HASH
    state_modules = ("attr._make",)

    @staticmethod
    def accepts(kind: type) -> bool:
        return hasattr(kind, "__attrs_attrs__")

    def _read_fields(self) -> dict[str, Field]:
        return super()._read_fields() | {each.name: _field(each.default) for each in self.kind.__attrs_attrs__}

    @property
    def parameters(self) -> dict[str, str]:
        if self._is_dataclass:
            return {each.name: each.name for each in fields(self.kind) if each.init}
        return {each.name: each.alias for each in self.kind.__attrs_attrs__ if each.init}

    @property
    def uncompared(self) -> set[str]:
        return super().uncompared | {each.name for each in self.kind.__attrs_attrs__ if not each.eq}

    @property
    def is_frozen(self) -> bool:
        setter = getattr(self.kind.__setattr__, "__name__", "")  # attrs has no public test.
        return setter == "_frozen_setattrs" or super().is_frozen

    @property
    def post_init_name(self) -> str:
        names = ["__attrs_post_init__", super().post_init_name]
        if self._is_dataclass:
            names.reverse()
        return next((name for name in names if hasattr(self.kind, name)), names[0])

    @property
    def _is_dataclass(self) -> bool:
        """Whether the class is a dataclass that extends an attrs class, and so has the constructor of a dataclass."""
        return "__dataclass_fields__" in vars(self.kind)

    @cached_property
    def _data_slots(self) -> list[str]:
        """attrs turns a ``cached_property`` into a slot, which ``__getattr__`` fills."""
        bases = [vars(each) for each in self.kind.__mro__ if {"__attrs_attrs__", "__getattr__"} <= vars(each).keys()]
        caches = {name for each in bases for name in each.get("__slots__", ())} - {*self.fields, _HASH}
        return [name for name in copyreg._slotnames(self.kind) if name not in caches]  # type: ignore[attr-defined]

    def _read_state(self, value: Any) -> dict[str, Any]:
        slots = {name: getattr(value, name) for name in self._data_slots if hasattr(value, name)}
        state = (vars(value) if type(value).__dictoffset__ else {}) | slots
        return state | {_HASH: None} if _HASH in state else state

    def fill(self, target: Any, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> None:
        super().fill(target, attributes, unset)
        if _HASH in attributes:  # 0.12.0 has logged hashes.
            object.__setattr__(target, _HASH, None)


def _field(default: Any) -> Field:
    if default is sys.modules["attr"].NOTHING:
        return Field(None)
    if not hasattr(default, "takes_self"):
        return make_field(default)
    factory = default.factory
    return Field(factory, MISSING, factory) if default.takes_self else make_field(factory=factory)
