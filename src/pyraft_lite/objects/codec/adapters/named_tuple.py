"""The adapter for named tuples."""

from collections.abc import Collection, Mapping
from dataclasses import MISSING
from typing import Any

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, make_field


class NamedTupleInfo(ClassInfo):
    """Describes a named tuple. Its fields are items, so they are not among its ``attributes``."""

    is_fillable = False

    @staticmethod
    def accepts(kind: type) -> bool:
        return issubclass(kind, tuple) and hasattr(kind, "_fields")

    def _read_fields(self) -> dict[str, Field]:
        defaults = getattr(self.kind, "_field_defaults", {})
        return {name: make_field(defaults.get(name, MISSING)) for name in self.kind._fields}

    def visible_attributes(self, value: Any) -> dict[str, Any]:
        return self.attributes(value) | dict(zip(value._fields, tuple.__iter__(value), strict=False))

    def build(self, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> Any:
        kind = self.kind
        return tuple.__new__(kind, map({**kind._field_defaults, **attributes}.__getitem__, kind._fields))
