"""The adapter for attrs classes."""

import copyreg
import inspect
import sys
from collections.abc import Collection, Mapping
from dataclasses import MISSING, fields
from enum import Enum
from functools import cached_property
from types import FunctionType
from typing import Any

from pyraft_lite.objects.bytecode import names_in
from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, make_field
from pyraft_lite.objects.codec.hints import hints_of
from pyraft_lite.objects.errors import raising_frame

INIT_HOOKS = ("__attrs_pre_init__", "__attrs_post_init__")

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

    def input_hints(self) -> dict[str, Any]:
        annotated = hints_of(self.kind)
        return self.hints() | {name: x.type for name, x in self._declared.items() if x.type and name not in annotated}

    @cached_property
    def _declared(self) -> dict[str, Any]:
        return {each.name: each for each in self.kind.__attrs_attrs__}

    def _initialize(self, target: Any, values: Mapping[str, Any]) -> None:
        if pre_init := getattr(target, "__attrs_pre_init__", None):
            args, kwargs = self._arguments(values) if inspect.signature(pre_init).parameters else ([], {})
            pre_init(*args, **kwargs)
        super()._initialize(target, values)
        for name, field in self._declared.items():
            if field.validator is not None and hasattr(target, name):
                field.validator(target, field, getattr(target, name))
        if _HASH in names_in(self.kind.__hash__):
            object.__setattr__(target, _HASH, None)

    def _arguments(self, values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Returns the arguments as the generated constructor sees them, before factories and converters run."""
        args, kwargs = [], {}
        for name, field in self._declared.items():
            if not field.init:
                continue
            has_factory = hasattr(field.default, "takes_self")
            value = values.get(name, sys.modules["attr"].NOTHING if has_factory else field.default)
            if field.kw_only:
                kwargs[field.alias] = value
            else:
                args.append(value)
        return args, kwargs

    def _convert(self, target: Any, name: str, value: Any) -> Any:
        field = self._declared.get(name)
        if field is None or field.converter is None:
            return value
        convert, context = field.converter, []
        if hasattr(convert, "takes_field"):  # attrs.Converter.
            convert, context = convert.converter, [target] * convert.takes_self + [field] * convert.takes_field
        # The value has the annotated type already, which a parser such as ``date.fromisoformat`` does not accept.
        unfit = (TypeError, AttributeError, KeyError) if isinstance(value, Enum) else (TypeError, AttributeError)
        try:
            return convert(value, *context)
        except unfit as error:
            if type(value) in (bool, int, float, str) and raising_frame(error):  # It rejects just what the caller sent.
                raise
        return value

    def fill(self, target: Any, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> None:
        super().fill(target, attributes, unset)
        if _HASH in attributes:  # Entries of 0.12.0 have the cached hash, which differs between processes.
            object.__setattr__(target, _HASH, None)


def is_made_by_attrs(method: FunctionType) -> bool:
    """Returns whether attrs has added a method, which then claims the module of its class."""
    is_compiled = method.__code__.co_filename.startswith("<attrs generated")
    return is_compiled or method.__globals__.get("__name__") in AttrsInfo.state_modules


def _field(default: Any) -> Field:
    if default is sys.modules["attr"].NOTHING:
        return Field(None)
    if not hasattr(default, "takes_self"):
        return make_field(default)
    factory = default.factory
    return Field(factory, MISSING, factory) if default.takes_self else make_field(factory=factory)
