"""Encodes the result of a transaction for its request id. Bytes and None are stored like those of a command."""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import IntEnum
from functools import cache
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import Message

_PREFIX = b"\x00pyraft-lite\x01"

_VALID = "a protobuf message, or None, bool, int, float, str, bytes, list, tuple, dict, a date or time, UUID or Decimal"


class _Code(IntEnum):
    """The extension types. The content of each is MessagePack again."""

    TUPLE = 1
    MESSAGE = 2
    DATETIME = 3
    DATE = 4
    TIME = 5
    TIMEDELTA = 6
    UUID = 7
    DECIMAL = 8
    LARGE_INT = 9


_AS_TEXT = {date: _Code.DATE, time: _Code.TIME, UUID: _Code.UUID, Decimal: _Code.DECIMAL, int: _Code.LARGE_INT}


def encode(result: object) -> bytes | None:
    """Returns the bytes to store. Raises TypeError for a value that :func:`decode` could not return."""
    if result is None or (type(result) is bytes and not result.startswith(_PREFIX)):
        return result
    return _PREFIX + _pack(result)


def decode(data: bytes | None) -> Any:
    """Returns a stored result."""
    if isinstance(data, bytes) and data.startswith(_PREFIX):
        return _unpack(data[len(_PREFIX) :])
    return data


def _pack(value: object) -> bytes:
    return bytes(msgpack.packb(value, default=_extend, strict_types=True, unicode_errors="surrogatepass"))


def _unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, ext_hook=_rebuild, strict_map_key=False, unicode_errors="surrogatepass")


def _extend(value: Any) -> msgpack.ExtType:
    content: object
    if isinstance(value, Message):
        _message_class(value.DESCRIPTOR.full_name)  # A retry will need it.
        code, content = _Code.MESSAGE, [value.DESCRIPTOR.full_name, value.SerializeToString()]
    elif type(value) is tuple:
        code, content = _Code.TUPLE, list(value)
    elif type(value) is datetime:
        zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
        code, content = _Code.DATETIME, [value.isoformat(), zone, value.fold]
    elif type(value) is timedelta:
        code, content = _Code.TIMEDELTA, [value.days, value.seconds, value.microseconds]
    elif type(value) in _AS_TEXT:
        code, content = _AS_TEXT[type(value)], str(value)
    else:
        raise TypeError(f"a request id cannot store a result of type {type(value).__name__}: return {_VALID}")
    return msgpack.ExtType(code, _pack(content))


def _rebuild(code: int, data: bytes) -> Any:
    content = _unpack(data)
    match _Code(code):
        case _Code.TUPLE:
            return tuple(content)
        case _Code.MESSAGE:
            name, serialized = content
            return _message_class(name).FromString(serialized)
        case _Code.DATETIME:
            text, zone, fold = content
            moment = datetime.fromisoformat(text)
            return moment.replace(tzinfo=ZoneInfo(zone) if zone else moment.tzinfo, fold=fold)
        case _Code.DATE:
            return date.fromisoformat(content)
        case _Code.TIME:
            return time.fromisoformat(content)
        case _Code.TIMEDELTA:
            return timedelta(*content)
        case _Code.UUID:
            return UUID(content)
        case _Code.DECIMAL:
            return Decimal(content)
        case _Code.LARGE_INT:
            return int(content)


@cache
def _message_class(name: str) -> type[Message]:
    try:
        return message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(name))
    except KeyError:
        raise TypeError(f"the result for a request id is the unknown message {name}: import its _pb2 module") from None
