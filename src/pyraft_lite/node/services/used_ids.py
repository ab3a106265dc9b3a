"""Notices a mistake with a request id by which a ``SqliteFSM`` would skip one of a call's writes.

Two transactions of a method that share an id are an error. The other cases only get a warning, because a correct
program can look the same: it may resend a command, or fall back to a key of its own.
"""

import inspect
import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from types import FunctionType, MethodType
from typing import Any

from grpc_lite.server.observing import current_call
from pyraft_lite.node.services.call_scope import CallScope

MAX_USED_IDS = 1000
"""Request ids that one gRPC call remembers. A stream may use any number."""

_ADVICE = 'give each a suffix, such as request_id(context, suffix=b"/confirm")'

logger = logging.getLogger("node")


class UsedIds:
    """The request ids of a call's interceptors, or of one run of its method. An interceptor may run it again.

    Args:
        warned: The warnings that the service has logged.
    """

    def __init__(self, scope: CallScope, warned: dict[str, None], *, is_method: bool) -> None:
        self._scope = scope
        self._warned = warned
        self._is_method = is_method
        self._claims: dict[bytes, list[object] | None] = {}  # With the code that has only read, and may run again.

    def claim(self, request_id: bytes, function_and_args: Iterable[object]) -> None:
        """Reserves an id for a transaction, or raises RuntimeError.

        Even after a function that has only read, a different one must not have the id: in a client's retry, the first
        would get the stored result of the second.
        """
        if self._is_method and request_id in self._claims and self._claims[request_id] != _code_of(function_and_args):
            raise RuntimeError(
                f"this call has already used its request id for a transaction: {_ADVICE}, or combine them"
            )
        _remember(self._claims, request_id)

    def note_failure(self, request_id: bytes) -> None:
        self._claims.pop(request_id, None)

    def note_read(self, request_id: bytes, function_and_args: Iterable[object]) -> None:
        self._claims[request_id] = _code_of(function_and_args)

    def note_write(self, request_id: bytes) -> None:
        """Checks a command or transaction that has written, or has received a stored result."""
        scope = self._scope
        if scope.lacks_request_id:
            self._warn_once(
                "got no request id, but its write has one. Unless that is a unique key, further such "
                "writes are skipped: pass prefix= or suffix= to request_id, instead of adding to its result"
            )
        if scope.written_ids is None:
            scope.written_ids = {}
        if request_id in scope.written_ids:
            self._warn_once(
                f"used one request id for two writes, so the second was skipped. Unless it was a duplicate, {_ADVICE}"
            )
        _remember(scope.written_ids, request_id)

    def _warn_once(self, mistake: str) -> None:
        call = current_call.get()
        message = f"{call.path if call else 'a call'} {mistake}"
        if message not in self._warned:
            _remember(self._warned, message)
            logger.warning("%s", message)


def _remember(recent: dict[Any, Any], key: object) -> None:
    recent[key] = None
    if len(recent) > MAX_USED_IDS:
        del recent[next(iter(recent))]


def _code_of(values: Iterable[object]) -> list[object]:
    """Identifies the functions among the values, and those that they wrap. Each attempt may create a new lambda."""
    functions: dict[int, object] = {}
    pending = list(values)
    while pending:
        value = pending.pop()
        if callable(value) and id(value) not in functions:
            functions[id(value)] = value
            pending.extend(_bound_to(value))
    return [x if isinstance(x, type) else getattr(x, "__code__", type(x)) for x in functions.values()]


def _bound_to(function: object) -> Iterator[object]:
    if isinstance(function, partial):
        yield from (function.func, *function.args, *function.keywords.values())
    elif isinstance(function, FunctionType | MethodType):
        for cell in getattr(function, "__closure__", None) or ():
            with suppress(ValueError):  # The variable is not assigned yet.
                yield cell.cell_contents
        yield from getattr(function, "__defaults__", None) or ()
    else:
        yield inspect.getattr_static(function, "__wrapped__", None)
