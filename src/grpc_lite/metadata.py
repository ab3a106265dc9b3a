"""gRPC's headers: metadata and timeouts (see "Requests" and "Custom-Metadata" in gRPC's PROTOCOL-HTTP2.md)."""

import base64
import binascii
import math
import re
from collections.abc import Iterable
from typing import TypeAlias

import grpc

from grpc_lite.http2.field_rules import defect_in_trailers
from grpc_lite.http2.headers import Headers
from grpc_lite.messages import ENCODINGS
from grpc_lite.status import CallError, printable

Metadata: TypeAlias = tuple[tuple[str, str | bytes], ...]
"""Names and values; a value is ``bytes`` if its name ends with ``-bin``."""

SERIES = b"lite-series"
"""The request header of a stream that stays open for further unary calls."""

RESPONSE_HEADERS: Headers = ((b"content-type", b"application/grpc"), (b"grpc-accept-encoding", ENCODINGS))
"""The headers of every response. If there is no message, trailers follow them directly."""

_UNITS = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_MOST_UNITS = 90_000_000
"""The largest number for a timeout: rounded up, it still has eight digits."""
_SENT_UNITS = ((b"m", 1e3), (b"S", 1.0), (b"H", 1 / 3600))
"""Units of sent timeouts, and how many a second has."""
_LONGEST = 3e11
"""Seconds. Longer timeouts are sent as this one, of almost 10,000 years."""
_TIMEOUT = re.compile(rb"([0-9]{1,8})([HMSmun])")

_NOT_METADATA = frozenset((b"content-type", b"te", b"host"))
_NOT_SENT = ("content-type", "te", "host", "content-length")
_NOT_RESERVED = frozenset((b"grpc-trace-bin", b"grpc-tags-bin", b"grpc-previous-rpc-attempts"))


def parse_timeout(value: bytes) -> float:
    """Returns the seconds of a ``grpc-timeout``.

    Raises:
        CallError: The value is malformed.
    """
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        text = f"invalid grpc-timeout {printable(value)!r}: want up to 8 digits and one of H, M, S, m, u and n"
        raise CallError(grpc.StatusCode.INTERNAL, text)
    return int(match[1]) * _UNITS[match[2]]


def encode_timeout(seconds: float) -> bytes:
    """Returns a ``grpc-timeout``, rounded up to two digits, since repeated headers are cheap. The client enforces the
    exact deadline."""
    seconds = min(seconds, _LONGEST)
    unit, rate = next(each for each in _SENT_UNITS if seconds * each[1] <= _MOST_UNITS)
    value = max(math.ceil(seconds * rate), 1)
    digits = 10 ** max(len(str(value)) - 2, 0)
    return b"%d%b" % (-(-value // digits) * digits, unit)


def decode_metadata(headers: Iterable[tuple[bytes, bytes]]) -> Metadata:
    """Returns the metadata among headers.

    Raises:
        CallError: The value of a name that ends with ``-bin`` is not base64.
    """
    metadata: list[tuple[str, str | bytes]] = []
    for name, value in headers:
        if name in _NOT_METADATA or name.startswith(b":") or (name.startswith(b"grpc-") and name not in _NOT_RESERVED):
            continue
        try:
            key = name.decode("ascii")
            if name.endswith(b"-bin"):
                metadata.extend((key, _decode_base64(part)) for part in value.split(b","))
            else:
                metadata.append((key, _decode_text(value)))
        except binascii.Error as error:
            raise CallError(grpc.StatusCode.INTERNAL, f"invalid metadata {printable(name)}: {error}") from error
    return tuple(metadata)


def encode_metadata(metadata: Iterable[tuple[str, str | bytes]]) -> Headers:
    """Returns metadata as headers, without those that describe an HTTP message, which programs copy from requests.

    Raises:
        TypeError: A value is neither text nor bytes.
        ValueError: A name or value is not ASCII, or HTTP/2 forbids it.
    """
    return tuple(_encode_header(key.lower(), value) for key, value in metadata if key.lower() not in _NOT_SENT)


def _decode_text(value: bytes) -> str:
    """Decodes text that should be ASCII. Many clients send UTF-8, and some Latin-1, as HTTP/1.1 did."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _decode_base64(value: bytes) -> bytes:
    """Decodes base64 with or without padding."""
    value = value.strip(b" ").rstrip(b"=")
    return base64.b64decode(value + b"=" * (-len(value) % 4), validate=True)


def _encode_header(key: str, value: str | bytes) -> tuple[bytes, bytes]:
    header = key.encode("ascii"), _encode_value(key, value)
    if defect := defect_in_trailers((header,)):
        valid = "letters, digits, '_', '-' and '.' in names, none that concern the connection, no line breaks in values"
        raise ValueError(f"invalid metadata: {defect}; want {valid}")
    return header


def _encode_value(key: str, value: str | bytes) -> bytes:
    if not isinstance(value, str | bytes):
        raise TypeError(f"the metadata {key!r} is of type {type(value).__name__}: want str or bytes")
    if key.endswith("-bin"):
        return base64.b64encode(value if isinstance(value, bytes) else value.encode()).rstrip(b"=")
    if isinstance(value, str) and not value.isascii():
        raise ValueError(f"the metadata {key!r} is not ASCII: encode it, and end its name with -bin")
    return value if isinstance(value, bytes) else value.encode()
