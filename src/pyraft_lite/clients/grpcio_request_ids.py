"""The client interceptors behind ``grpcio_channel(request_ids=True)``.

Two of them surround the application's interceptors. The outer one chooses the id, so that an interceptor that retries
sends the same id again. The inner one adds it to the metadata, unless the caller or an interceptor has supplied one.
"""

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any

import grpc

from grpc_lite.metadata import metadata_pairs
from pyraft_lite.clients.request_ids import DEFAULT_TIMEOUT, new_request_id, with_request_id

_chosen_id: ContextVar[str] = ContextVar("chosen_id", default="")


def with_id_interceptors(interceptors: Sequence[object], aio: bool) -> list[Any]:
    """Returns the application's interceptors, surrounded by the two that give each unary call a request id."""
    if aio:
        return [_AioChooseId(), *interceptors, _AioSendId()]
    return [_ChooseId(), *interceptors, _SendId()]


class _DetailsWithId:
    """Adds the id and the default timeout to call details, which may be of any class."""

    def __init__(self, details: Any) -> None:
        self._details = details
        self.metadata = with_request_id(metadata_pairs(details.metadata, decode_names=True), _chosen_id.get())
        self.timeout = DEFAULT_TIMEOUT if details.timeout is None else details.timeout

    def __getattr__(self, name: str) -> Any:
        return getattr(self._details, name)


class _ChooseId(grpc.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]
    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        token = _chosen_id.set(new_request_id())
        try:
            return continuation(details, request)
        finally:
            _chosen_id.reset(token)


class _SendId(grpc.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]
    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        return continuation(_DetailsWithId(details), request)


class _AioChooseId(grpc.aio.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]
    async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        _chosen_id.set(new_request_id())  # Needs no reset, since each call runs in its own task.
        return await continuation(details, request)


class _AioSendId(grpc.aio.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]
    async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        return await continuation(_DetailsWithId(details), request)
