"""Encodes arguments so that equal ones have equal bytes, for the fingerprint of an idempotency key.

The bytes must also stay the same when a later release adds a parameter or a field, so defaults are left out.
"""

from collections import OrderedDict
from datetime import UTC, datetime
from typing import Any

from msgspec.msgpack import encode

from pyraft_lite.objects.codec.adapters.base import ClassInfo
from pyraft_lite.objects.codec.calls.annotations import Schema
from pyraft_lite.objects.codec.calls.encoder import CallEncoder
from pyraft_lite.objects.codec.calls.forms import OPEN, Layout, Option


def encode_canonical(schema: Schema, values: list[Any], defaults: list[Any], *, attributes: bool) -> bytes:
    """Returns the arguments of a call, given the default of each parameter.

    Args:
        attributes: Include the attributes of records that are not fields, such as the value of a secret.
    """
    packed = _CanonicalEncoder(schema, details=False, attributes=attributes).encode(values)
    return encode({at: each for at, each in enumerate(packed) if not _is_default(values[at], defaults[at])})


def _is_default(value: Any, default: Any) -> bool:
    return type(value) is type(default) and bool(value == default)


class _CanonicalEncoder(CallEncoder):
    def _option(self, option: Option, value: Any, depth: int) -> Any:
        if isinstance(value, datetime) and value.utcoffset() is not None:
            return ["datetime", str(value - datetime(1970, 1, 1, tzinfo=UTC))]  # ``astimezone`` can overflow.
        return super()._option(option, value, depth)

    def _any(self, value: Any, depth: int, *, is_key: bool = False) -> Any:
        return self._pack(OPEN, value, depth)  # The value has been decoded, so it needs no conversion.

    def _mapping(self, kind: Any, option: Option, value: Any, depth: int) -> Any:
        packed = super()._mapping(kind, option, value, depth)
        pairs = packed.items() if isinstance(packed, dict) else zip(packed[2::2], packed[3::2], strict=True)
        return {"": [*pairs] if kind is OrderedDict else sorted(pairs, key=lambda pair: encode(pair[0]))}

    def _record(self, info: ClassInfo, layout: Layout, value: Any, depth: int) -> list[Any]:
        parts: list[Any] = [
            *super()._record(info, layout, value, depth),
            {},
            {},
            {},
        ]  # It omits empty last parts.
        given, _, others = parts[:3]
        attributes = info.attributes(value)
        for name, field in info.fields.items() if info.is_record else ():
            if name in given and _is_default(attributes[name], field.constant):  # A model has set it explicitly.
                del given[name]
        return sorted(pair for pair in (given | others).items() if pair[0] != info.given_slot)
