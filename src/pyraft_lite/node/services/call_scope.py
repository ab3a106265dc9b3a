"""What a ``SqliteFSM`` needs to know of the gRPC call in which it is used."""

import threading
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

import grpc

T = TypeVar("T")

used_request_ids: ContextVar[dict[bytes, None] | None] = ContextVar("used_request_ids", default=None)
"""The ids of the call's transactions, the oldest first. None outside a call."""


class DeferredAbortError(grpc.aio.AbortError):
    """Carries ``context.abort`` from a plain function to the event loop, which awaits ``finish()``."""

    def __init__(self, finish: Callable[[], Awaitable[object]]) -> None:
        super().__init__("the function has aborted its call")
        self.finish = finish


class _Thread(threading.local):
    """The aborts of the plain function that this thread is running; None without one."""

    aborts: list[DeferredAbortError] | None = None


_thread = _Thread()


def call_plain(function: Callable[..., T], *arguments: object) -> T:
    """Calls a function of the application. If it calls ``context.abort``, raises that error, even if it was caught."""
    aborts: list[DeferredAbortError] = []
    _thread.aborts = aborts
    try:
        return function(*arguments)
    finally:
        _thread.aborts = None
        if aborts:
            raise aborts[0]


def enter_call(context: Any) -> Any:
    """Starts the scope of a call in the current task, and returns the context for its method."""
    used_request_ids.set({})
    stand_in = _Context()
    _set_original(stand_in, context)
    return stand_in


class _Context:
    """Stands in for a context in all but ``abort``, which a plain function cannot await, and would otherwise skip.

    The original may belong to grpcio or to an interceptor, so it cannot do that itself.
    """

    __slots__ = "__weakref__", "_pyraft_original"

    def __getattribute__(self, name: str) -> Any:
        value = getattr(_original(self), name)
        return partial(_abort, value) if name in ("abort", "abort_with_status") else value

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(_original(self), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(_original(self), name)

    def __eq__(self, other: object) -> bool:
        return other is self or other is _original(self)

    def __hash__(self) -> int:
        return hash(_original(self))


_original = vars(_Context)["_pyraft_original"].__get__
_set_original = vars(_Context)["_pyraft_original"].__set__


def _abort(method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    if _thread.aborts is None:
        return method(*arguments, **keywords)
    error = DeferredAbortError(partial(method, *arguments, **keywords))
    _thread.aborts.append(error)
    raise error
