"""Converts arguments from JSON and results to JSON, and describes both with JSON Schema."""

import json
import math
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from datetime import datetime
from decimal import Decimal
from fractions import Fraction
from types import UnionType
from typing import Annotated, Any, NotRequired, Required, Union, get_args, get_origin

import msgspec

from pyraft_lite.objects.codec.calls import conversions
from pyraft_lite.objects.codec.calls.annotations import Schema
from pyraft_lite.objects.codec.calls.forms import OWN, Form, MismatchError
from pyraft_lite.objects.codec.standard import CLASSES, MAPPINGS, SEQUENCES, TEXTS

_write = msgspec.json.Encoder(decimal_format="number").encode
canonical = msgspec.json.Encoder(decimal_format="number", order="sorted").encode


def parse(text: str) -> Any:
    """Parses JSON without rounding its numbers. Raises ValueError if it is malformed, or has a name twice."""
    return json.loads(text, object_pairs_hook=_unique, parse_float=_number, parse_constant=str)


def _number(text: str) -> Decimal | int:
    """An ``int`` parameter accepts ``5.0``, but through a float, which would round a large number."""
    whole, _, fraction = text.partition(".")
    return int(whole) if len(whole) > 15 and fraction and not fraction.strip("0") else Decimal(text)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError(f"{Counter(name for name, _ in pairs).most_common(1)[0][0]!r:.100} occurs twice")
    return found


class JsonType:
    """The JSON form of an annotation: pydantic's if the annotation involves pydantic, otherwise msgspec's.

    Args:
        parameter: The name of the parameter; "" for a result.

    Raises:
        Exception: JSON cannot express the annotation.
    """

    def __init__(self, hint: Any, parameter: str = "") -> None:
        self._parameter, self._adapter = parameter, None
        shape = Schema([hint], 1).shape
        forms = [*_nested([*shape.forms, *(x for each in shape.layouts.values() for x in each.fields.values())])]
        keys = (x.items[0] for form in forms for x in form.options if x.items and CLASSES.get(x.name) in MAPPINGS)
        for key in (x for form in keys for x in form.options):
            if CLASSES.get(key.name) in SEQUENCES or (key.layout and shape.layouts[key.layout].fields):
                raise TypeError("the keys of a JSON object cannot be tuples, sets or records")
        # Each parameter has its own definitions, so that the names of their classes cannot collide.
        defs = f"#/properties/{parameter}/$defs/" if parameter else "#/$defs/"
        if any(_is_pydantic(form.hint) for form in forms):
            from pydantic import TypeAdapter

            self._adapter = TypeAdapter(hint)
            mode: Any = "validation" if parameter else "serialization"
            schema = self._adapter.json_schema(ref_template=defs + "{model}", mode=mode)
        else:
            # As in pydantic, a number may be text. JSON has no other form for NaN, nor JavaScript for a large integer.
            self._decoder = msgspec.json.Decoder(hint, strict=False, dec_hook=_load_other)
            (schema,), named = msgspec.json.schema_components(
                [hint], schema_hook=_schema_of, ref_template=defs + "{name}"
            )
            schema |= {"$defs": named} if named else {}
        flags = {key.removeprefix(OWN) for key, each in shape.layouts.items() if each.bits}
        self.schema = _to_json(_widen(schema, flags))

    def load(self, data: Any) -> Any:
        """Returns the validated value of parsed JSON. Raises ValueError, which names the place but quotes no secret."""
        try:
            if self._adapter is not None:
                value = self._adapter.validate_json(_write(data))
            else:
                conversions.check_keys(data, value := self._decoder.decode(_write(data)))
            if isinstance(value, datetime) and isinstance(data, str) and re.fullmatch(r"\d{4,8}|\d{12}", data):
                raise ValueError(f"{data} would be a Unix time: write a date such as 2026-03-01T19:00:00Z")
            return value
        except (Exception, SystemExit) as error:  # The program's validators may raise any.
            if self._adapter is not None and isinstance(error, ValueError) and hasattr(error, "errors"):
                reasons = [
                    f"{'.'.join(map(str, (self._parameter, *x['loc'])))}: {x['msg']}" for x in error.errors()[:10]
                ]
                raise ValueError("; ".join(reasons)) from None
            is_plain = isinstance(error, ValueError | MismatchError)
            raise ValueError(f"{self._parameter}: {error if is_plain else repr(error)}") from None

    def dump(self, value: Any) -> str:
        """Returns a result as JSON text."""
        if self._adapter is not None:
            return json.dumps(_to_json(self._adapter.dump_python(value, mode="json", by_alias=True)))
        return json.dumps(_to_json(msgspec.to_builtins(value, enc_hook=_dump_other)))


def _nested(forms: Iterable[Form]) -> Iterator[Form]:
    for form in forms:
        yield form
        yield from _nested(item for option in form.options for item in option.items)


def _is_pydantic(hint: Any) -> bool:
    """Returns whether an annotation names a class or a constraint of pydantic, not counting its items and fields."""
    origin = get_origin(hint) or hint
    parts = [getattr(origin, name) for name in ("__supertype__", "__value__", "__bound__") if hasattr(origin, name)]
    parts += get_args(hint) if origin in (Annotated, NotRequired, Required, Union, UnionType) else ()
    return (
        any(hasattr(origin, name) for name in ("__get_pydantic_core_schema__", "__pydantic_validator__"))
        or type(hint).__module__.startswith(("pydantic", "annotated_types"))
        or any(map(_is_pydantic, parts))
    )


def _load_other(hint: Any, data: Any) -> Any:
    kind = get_origin(hint) or hint
    if kind is re.Pattern:
        return re.compile(data)
    if kind is Fraction and "e" in str(data).lower():  # 1e999999999 would block the node.
        raise ValueError('Expected a fraction without an exponent, such as "1/3"')
    if get_args(hint)[:1] == (int,) and isinstance(data, dict):
        data = {int(key): each for key, each in data.items()}
    return conversions.convert(data, hint)


def _dump_other(value: Any) -> Any:
    return [*value] if isinstance(value, deque) else value.pattern if isinstance(value, re.Pattern) else str(value)


def _schema_of(kind: type) -> dict[str, Any]:
    if kind in (*SEQUENCES, *MAPPINGS):
        return {"type": "array" if kind in SEQUENCES else "object"}
    if issubclass(kind, (*TEXTS, Fraction, re.Pattern)) or kind.__name__ in ("Path", "PurePath"):
        return {"type": "string", "title": kind.__name__}
    if kind is object:
        return {"title": "object"}
    raise TypeError(f"{kind.__name__} has no JSON form")


def _to_json(value: Any) -> Any:
    """Replaces the keys and the floats that JSON lacks with text."""
    if isinstance(value, dict):
        return _unique([(x if isinstance(x, str) else json.dumps(x), _to_json(each)) for x, each in value.items()])
    if isinstance(value, list | tuple):
        return [*map(_to_json, value)]
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value


def _widen(schema: Any, flags: set[str]) -> Any:
    """Makes a schema admit what the libraries leave out: NaN, combinations of flags, and the masks of secrets."""
    if not isinstance(schema, dict):
        return [_widen(each, flags) for each in schema] if isinstance(schema, list) else schema
    if schema.get("type") == "number":
        return schema | {"type": ["number", "string"], "pattern": "^(NaN|-?Infinity)$"}
    if isinstance(schema.get("enum"), list) and schema.get("title") in flags:
        return {"title": schema["title"], "type": "integer"}
    if schema.get("format") == "password":
        return {name: each for name, each in schema.items() if name not in ("minLength", "maxLength")}
    return {name: _widen(each, flags) for name, each in schema.items()}
