"""The JSON mapping of annotations that involve pydantic, whose own rules apply to them."""

from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import UnionType
from typing import Annotated, Any, NotRequired, Required, Union, get_args, get_origin
from uuid import UUID

from pyraft_lite.objects.codec.calls.json_reader import explain
from pyraft_lite.objects.codec.calls.json_scalars import EXAMPLES, explain_compact_date, is_compact_date, write
from pyraft_lite.objects.codec.records import info_of
from pyraft_lite.objects.codec.standard import SEQUENCES

_EXPECTED: dict[str, type] = {
    "bool_parsing": bool,
    "date_from_datetime_inexact": date,
    "date_from_datetime_parsing": date,
    "date_parsing": date,
    "datetime_from_date_parsing": datetime,
    "datetime_parsing": datetime,
    "decimal_parsing": Decimal,
    "time_delta_parsing": timedelta,
    "time_parsing": time,
    "timezone_aware": datetime,
    "uuid_parsing": UUID,
}
"""The error types whose messages show no accepted form, and the classes that they expect."""


def is_pydantic(hint: Any) -> bool:
    """Returns whether an annotation names a class or a constraint of pydantic, not counting its items and fields."""
    origin = get_origin(hint) or hint
    parts = [getattr(origin, name) for name in ("__supertype__", "__value__", "__bound__") if hasattr(origin, name)]
    parts += get_args(hint) if origin in (Annotated, NotRequired, Required, Union, UnionType) else ()
    return (
        any(hasattr(origin, name) for name in ("__get_pydantic_core_schema__", "__pydantic_validator__"))
        or type(hint).__module__.startswith(("pydantic", "annotated_types"))
        or any(map(is_pydantic, parts))
    )


class PydanticMapping:
    """Converts the values of a parameter, or results if ``parameter`` is ""."""

    def __init__(self, hint: Any, parameter: str) -> None:
        from pydantic import TypeAdapter

        self._adapter, self._parameter = TypeAdapter(hint), parameter

    def schema(self, prefix: str) -> dict[str, Any]:
        mode: Any = "validation" if self._parameter else "serialization"
        return self._adapter.json_schema(ref_template=prefix + "{model}", mode=mode)

    def load(self, data: Any) -> Any:
        from pydantic import ValidationError

        try:
            value = self._adapter.validate_json(write(data))
        except ValidationError as error:
            raise ValueError("; ".join(map(self._describe, error.errors()[:10]))) from None
        except (Exception, SystemExit) as error:  # The program's validators may raise any.
            raise ValueError(f"{self._parameter}: {explain(error)}") from None
        _reject_misread(data, value, self._parameter)
        return value

    def dump(self, value: Any) -> Any:
        return self._adapter.dump_python(value, mode="json", by_alias=True)

    def _describe(self, error: Any) -> str:
        text = f"{'.'.join(map(str, (self._parameter, *error['loc'])))}: {error['msg']}"
        return f"{text}: write {EXAMPLES[kind]}" if (kind := _EXPECTED.get(error["type"])) else text


def _reject_misread(data: Any, value: Any, parameter: str) -> None:
    """Raises ValueError if pydantic has read a compact date as a Unix time, or a ``Decimal`` through a float.

    Aliases and validators can move a value anywhere, so this searches the whole argument for the wrong result.
    """
    if not (suspects := [*_suspects(data, parameter)]):
        return
    leaves = [*_leaves(value, {})]
    times = {x.replace(tzinfo=x.tzinfo or UTC).timestamp() for x in leaves if isinstance(x, datetime)}
    decimals = {x for x in leaves if isinstance(x, Decimal) and x.is_finite()}
    for place, each in suspects:
        if isinstance(each, Decimal):
            if each not in decimals and _rounded(each) in decimals:
                raise ValueError(f'{place}: the number would be rounded: write it as a string, such as "19.99"')
        elif int(each) in times or (isinstance(each, str) and int(each) / 1000 in times):  # Seconds or milliseconds.
            raise ValueError(f"{place}: {explain_compact_date(each)}")


def _rounded(number: Decimal) -> Decimal:
    return Decimal(str(float(number)))


def _suspects(data: Any, place: str) -> Iterator[tuple[str, Any]]:
    """Yields the compact dates and the numbers that a float cannot hold, after their places."""
    if isinstance(data, dict):
        for key, each in data.items():
            yield from _suspects(key, place)
            yield from _suspects(each, f"{place}.{key:.100}")
    elif isinstance(data, list):
        for index, each in enumerate(data):
            yield from _suspects(each, f"{place}.{index}")
    elif is_compact_date(data) or (isinstance(data, Decimal) and _rounded(data) != data):
        yield place, data


def _leaves(value: Any, seen: dict[int, Any]) -> Iterator[Any]:
    if id(value) in seen:
        return
    seen[id(value)] = value  # Keeps the id in use.
    if isinstance(value, dict):
        yield from _leaves([*value, *value.values()], seen)
    elif isinstance(value, SEQUENCES):
        for each in value:
            yield from _leaves(each, seen)
    elif (info := info_of(type(value))).is_record:
        yield from _leaves(info.attributes(value), seen)
    else:
        yield value
