"""The retries of ``grpcio_channel``. grpcio's own retry policy cannot add the retry header to an attempt.

A client interceptor would cost each call a task or a new callable. So the channel's callables are wrapped instead, and
a call that succeeds at once runs little of this code. grpcio itself still resends a call that no server has received.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

import grpc

from pyraft_lite.clients.grpcio_calls import AioCall, FutureCall, Request, Sending
from pyraft_lite.clients.plaintext_hint import GrpcioHint
from pyraft_lite.clients.retry_header import note_outgoing_call


def wrap_callables(channel: Any, unary: Callable[[Any], Any]) -> None:
    """Makes a channel of grpcio note each call, and pass each unary callable through ``unary``.

    Those callables send a :class:`Request` instead of a message.
    """
    unary_unary = channel.unary_unary

    def wrapped_unary(method: str, request_serializer: Any = None, *arguments: Any, **options: Any) -> Any:
        return unary(unary_unary(method, partial(Request.serialize, request_serializer), *arguments, **options))

    def wrapped_stream(factory: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return NotingMethod(factory(*arguments, **options))

    channel.unary_unary = wrapped_unary
    for kind in "unary_stream", "stream_unary", "stream_stream":
        setattr(channel, kind, partial(wrapped_stream, getattr(channel, kind)))


class NotingMethod:
    """A callable of grpcio that only notes its calls."""

    def __init__(self, method: Any) -> None:
        self._method = method

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        note_outgoing_call()
        return self._method(*arguments, **options)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._method, name)
        return NotingMethod(attribute) if name in {"with_call", "future"} else attribute

    __class__ = property(lambda self: type(self._method))  # For ``isinstance``, which tells the kinds of methods apart.


class BlockingMethod(grpc.UnaryUnaryMultiCallable):  # type: ignore[type-arg]
    """A unary callable of a blocking channel, with retries. The application's interceptors surround it."""

    def __init__(self, attempts: int, hint: GrpcioHint, method: Any) -> None:
        self._attempts = attempts
        self._hint = hint
        self._method = method

    def __call__(self, request: Any, timeout: Any = None, metadata: Any = None, *more: Any, **options: Any) -> Any:
        return self._call(self._method, request, timeout, metadata, more, options)

    def with_call(self, request: Any, timeout: Any = None, metadata: Any = None, *more: Any, **options: Any) -> Any:
        return self._call(self._method.with_call, request, timeout, metadata, more, options)

    def future(self, request: Any, timeout: Any = None, metadata: Any = None, *more: Any, **options: Any) -> Any:
        note_outgoing_call()
        held = Request(request)
        sending = Sending(self._attempts, timeout, metadata, _wait_for_ready(more, options))
        return FutureCall(
            sending, lambda left, pairs: self._method.future(held, left, pairs, *more, **options), self._hint
        )

    def _call(self, send: Any, request: Any, timeout: Any, metadata: Any, more: Any, options: Any) -> Any:
        note_outgoing_call()
        held, began = Request(request), time.monotonic()
        try:
            return send(held, timeout, metadata, *more, **options)
        except grpc.RpcError as failure:
            error = failure
        sending = Sending(self._attempts, timeout, metadata, _wait_for_ready(more, options), began)
        while (pause := sending.pause_after(error)) is not None:
            time.sleep(pause)
            try:
                return send(held, sending.time_remaining(), sending.metadata, *more, **options)
            except grpc.RpcError as failure:
                error = failure
            except ValueError:  # The channel has been closed.
                break
        self._hint.add_to(error)
        try:
            raise error
        finally:
            del error  # Its traceback has this frame, and the cycle would keep the request.


def _wait_for_ready(more: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """Returns that argument of a blocking call, given those after the metadata. It follows the credentials."""
    return more[1] if len(more) > 1 else options.get("wait_for_ready")


class AioMethod(grpc.aio.UnaryUnaryMultiCallable):  # type: ignore[type-arg]
    """A unary callable of a ``grpc.aio`` channel without interceptors, with retries."""

    def __init__(self, attempts: int, hint: GrpcioHint, method: Any) -> None:
        self._attempts = attempts
        self._hint = hint
        self._method = method

    def __call__(self, request: Any, *, timeout: Any = None, metadata: Any = None, **options: Any) -> Any:  # type: ignore[override]
        note_outgoing_call()
        held = Request(request)

        async def resend(left: float | None, pairs: Any) -> Any:
            return self._method(held, timeout=left, metadata=pairs, **options)

        sending = Sending(self._attempts, timeout, metadata, options.get("wait_for_ready"))
        return AioCall(
            self._method(held, timeout=timeout, metadata=sending.metadata, **options), sending, resend, self._hint
        )


class RetryingInterceptor(grpc.aio.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]
    """Retries as the last interceptor of a ``grpc.aio`` channel. Around its callables, it would repeat the others."""

    def __init__(self, attempts: int, hint: GrpcioHint) -> None:
        self._attempts = attempts
        self._hint = hint

    async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        held = Request(request)

        def resend(left: float | None, pairs: Any) -> Any:
            again = grpc.aio.ClientCallDetails(details.method, left, pairs, details.credentials, details.wait_for_ready)
            return continuation(again, held)

        sending = Sending(self._attempts, details.timeout, details.metadata, details.wait_for_ready)
        return AioCall(await resend(details.timeout, sending.metadata), sending, resend, self._hint)
