"""The adapter for dataclasses."""

from dataclasses import MISSING, fields, is_dataclass

from pyraft_lite.objects.codec.adapters.base import ClassInfo, Field, make_field
from pyraft_lite.objects.codec.adapters.model import as_model_field


class DataclassInfo(ClassInfo):
    """Describes a dataclass."""

    marker = "__dataclass_fields__"
    is_record = True
    lists_fields = True

    @staticmethod
    def accepts(kind: type) -> bool:
        return is_dataclass(kind)

    def _read_fields(self) -> dict[str, Field]:
        return {
            each.name: as_model_field(each.default) or make_field(each.default, each.default_factory)
            for each in fields(self.kind)
        }

    @property
    def late(self) -> list[str]:
        return [each.name for each in fields(self.kind) if not each.init]

    @property
    def uncompared(self) -> set[str]:
        return {each.name for each in fields(self.kind) if not each.compare}

    @property
    def is_frozen(self) -> bool:
        return bool(self.kind.__dataclass_params__.frozen)

    def check_as_state(self) -> None:
        for field in fields(self.kind):
            place = f"{self.kind.__name__}.{field.name}"
            if field.init and field.default is MISSING and field.default_factory is MISSING:
                raise TypeError(f"{place} needs a default")
            if getattr(field.default, "__qualname__", "").endswith(f".{field.name}"):
                raise TypeError(f"{place} is both a field and a method: rename one of them")
        super().check_as_state()
