"""The responses to calls with legacy arguments, which encode a result by its annotation.

Sessions and histories store responses, so the replay of such an entry must produce the same bytes as its first run.
"""

from typing import Any

import msgspec

from pyraft_lite.objects.codec.calls import conversions
from pyraft_lite.objects.codec.calls.arguments import is_legacy
from pyraft_lite.objects.messages import Response
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.responses import EXACT, ResponseFormat, encode_brief_error


class _LegacyFormat(ResponseFormat):
    def encode_result(self, method: Method, result: Any) -> bytes:
        try:
            return msgspec.msgpack.encode(Response(msgspec.Raw(conversions.encode(result))))
        except Exception as error:
            raise method.result_error(error) from None

    def encode_error(self, kind: type, error: BaseException, home: str = "") -> bytes:
        return encode_brief_error(kind, error)


_LEGACY = _LegacyFormat()


def format_for(arguments: bytes) -> ResponseFormat:
    """Returns the format of a call's response, which depends on the format of its arguments."""
    if is_legacy(arguments):
        return _LEGACY
    return EXACT
