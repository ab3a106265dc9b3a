"""Encodes the outcome of a call for its caller."""

from contextlib import suppress
from typing import Any

import msgspec

from grpc_lite.messages import MAX_MESSAGE_BYTES
from pyraft_lite.objects.codec.exceptions import describe, format_frames, pack_exception
from pyraft_lite.objects.messages import ExactResponse, Response
from pyraft_lite.objects.methods import Method

_encode = msgspec.msgpack.encode


class ResponseFormat:
    """Encodes results and exceptions with their classes."""

    def encode_result(self, method: Method, result: Any) -> bytes:
        """Returns the response with a result, or raises CommandError if it would not arrive as it is."""
        return method.encode_result(result)

    def encode_error(self, kind: type, error: BaseException, home: str = "") -> bytes:
        """Returns the response with an exception that a method of ``kind``, from the module ``home``, raised."""
        brief = _summarize(kind, error)
        details = brief.details
        with suppress(Exception):  # Some classes do not keep their text in ``args``.
            details = details or (*filter(None, [str(error).encode(errors="replace").decode()]),)
        raised, trace = pack_exception(kind, error, home), format_frames(error)
        return _encode(ExactResponse(error=brief.error, details=details, raised=raised, trace=trace))


EXACT = ResponseFormat()


def encode_brief_error(kind: type, error: BaseException) -> bytes:
    """Returns the response with only the name and the arguments of an exception."""
    return _encode(_summarize(kind, error))


def limit_response(response: bytes, kind: str) -> bytes:
    """Returns a response, or an error if it is too large for a message."""
    if len(response) <= MAX_MESSAGE_BYTES:
        return response
    text = f"the {kind} ran, but its result is too large: {len(response)} bytes, at most {MAX_MESSAGE_BYTES}"
    return _encode(Response(error="CommandError", details=(text,)))


def _summarize(kind: type, error: BaseException) -> Response:
    name = type(error).__name__
    try:
        name, details = describe(kind, error)
        _encode(details)
    except Exception:  # For example a number of more than 64 bits.
        details = ()
    return Response(error=name, details=tuple(details))
