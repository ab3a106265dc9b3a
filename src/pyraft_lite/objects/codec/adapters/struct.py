"""The adapter for msgspec's Structs."""

from collections.abc import Collection, Mapping
from copy import deepcopy
from typing import Any

import msgspec

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, make_field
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

    def build(self, attributes: Mapping[str, Any], unset: Collection[str] = ()) -> Any:
        kind, fields = self.kind, {name: each for name, each in attributes.items() if name in self.fields}
        new = kind(**(deepcopy(fields) if hasattr(kind, "__post_init__") else fields))  # That method may change them.
        for name, each in attributes.items():
            (msgspec.structs.force_setattr if name in fields else setattr)(new, name, each)
        return new
