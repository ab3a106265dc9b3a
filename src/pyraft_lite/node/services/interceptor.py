"""Runs the calls of an application: forwards them to the leader, and turns errors into statuses."""

import logging
import traceback
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, NoReturn

import grpc
from google.protobuf.message import DecodeError

from grpc_lite.client.channel import Channel
from grpc_lite.logs import LimitedLog
from grpc_lite.server.interface import CallContext, GenericHandler, MethodHandler
from grpc_lite.status import CallError, reason_metadata
from pyraft_lite.core import State
from pyraft_lite.core.errors import NotLeaderError, RaftError
from pyraft_lite.program.security import Security
from pyraft_lite.runtime import Raft
from pyraft_lite.transport.error_codes import abort_with

FORWARDED = "raft-forwarded"
"""Metadata of a call that another node has forwarded: the TLS names of its client. It is not forwarded again."""

_ERRORS = (RaftError, CallError, ValueError, DecodeError)
"""Errors of a method that have a status. The server reports others as UNKNOWN, and logs their tracebacks."""

logger = logging.getLogger("node")


class Interceptor(grpc.GenericRpcHandler):  # type: ignore[type-arg]
    """Stands between the server and the methods of a service. Generated code registers the methods here.

    Args:
        stub: The generated stub, to forward calls; None: clients have to find the leader. A method that
            the stub lacks always runs on this node.
        unrepeatable: See :meth:`~pyraft_lite.node.node.Node.add_service`. A mapping has a function for each unary
            method, which says whether a request that failed with a RaftError or CallError is unrepeatable.
        reason_for: Returns the reason code that is sent with an error.
    """

    follows_leader = True
    """Calls are forwarded to whichever node leads. False: :meth:`_forward` alone decides where a call runs."""

    def __init__(
        self,
        raft: Raft,
        security: Security,
        stub: Callable[[Any], Any] | None = None,
        unrepeatable: Collection[str] = (),
        reason_for: Callable[[Exception], str] | None = None,
    ) -> None:
        self._raft = raft
        self._security = security
        self._stub = stub
        self._unrepeatable = unrepeatable
        self._reason_for = reason_for
        self._handlers: list[GenericHandler] = []
        self._channels: dict[str, Channel] = {}
        self._log = LimitedLog(logger)

    async def close(self) -> None:
        """Closes the connections to other nodes."""
        for channel in self._channels.values():
            await channel.close()

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Sequence[GenericHandler]) -> None:
        self._handlers.extend(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, MethodHandler]) -> None:
        """Does nothing, since generated code also adds these methods as a generic handler."""

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "MethodHandler | None":
        for each in self._handlers:
            if handler := each.service(handler_call_details):
                return self._intercept(handler_call_details.method.rpartition("/")[2], handler)
        return None

    def _intercept(self, name: str, handler: MethodHandler) -> MethodHandler:
        requests = "stream" if handler.request_streaming else "unary"
        responses = "stream" if handler.response_streaming else "unary"
        method = getattr(handler, f"{requests}_{responses}")
        answer: Callable[..., Any] = partial(self.answer_all, name, method)
        if not handler.response_streaming:
            answer = partial(self.answer, name, method, bool(handler.request_streaming))
        make: Callable[..., MethodHandler] = getattr(grpc, f"{requests}_{responses}_rpc_method_handler")
        return make(answer, handler.request_deserializer, handler.response_serializer)

    async def answer(
        self, name: str, method: Callable[..., Any], is_stream: bool, request: Any, context: CallContext
    ) -> Any:
        """Answers a call with one response. This node's method runs first, unless it would read a stream."""
        context = self.identify(context)
        before = self._raft.state, self._raft.term
        try:
            if (is_stream or not self.follows_leader) and (forward := self._forward(name, context)):
                return await forward(request)
            try:
                return await method(request, context)
            except NotLeaderError:
                if is_stream or self._may_have_led(before) or not (forward := self._forward(name, context)):
                    raise
                return await forward(request)
        except _ERRORS as error:
            had_no_effect = isinstance(error, RaftError) and not self._may_have_led(before)
            retriable = had_no_effect or name not in self._unrepeatable
            if not retriable and isinstance(self._unrepeatable, Mapping) and isinstance(error, RaftError | CallError):
                retriable = not self._unrepeatable[name](request, error)
            await self._abort(name, error, context, retriable=retriable)

    async def answer_all(
        self, name: str, method: Callable[..., Any], request: Any, context: CallContext
    ) -> AsyncGenerator[Any, None]:
        """Answers a call with a stream of responses. It is always the leader's, if this node may forward the call."""
        context = self.identify(context)
        try:
            forward = self._forward(name, context)
            responses: Any = self._relay(forward(request)) if forward else method(request, context)
            if hasattr(responses, "__aiter__"):
                async with aclosing(responses):
                    async for response in responses:
                        yield response
            else:
                await responses  # The method writes to the context.
        except _ERRORS as error:
            await self._abort(name, error, context, retriable=name not in self._unrepeatable)

    def _may_have_led(self, before: tuple[State, int]) -> bool:
        """Returns False if this node has not led since it had this state and term: it has proposed no commands then."""
        return before != (State.FOLLOWER, self._raft.term)

    async def _abort(self, name: str, error: Exception, context: CallContext, *, retriable: bool) -> NoReturn:
        if self._reason_for is not None:
            context.set_trailing_metadata(reason_metadata(self._reason_for(error)))
        if isinstance(error, RaftError):
            await abort_with(context, error, retriable=retriable)
        if isinstance(error, CallError):
            code, details = error.status
            is_ambiguous = code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED) and not retriable
            await context.abort(grpc.StatusCode.UNKNOWN if is_ambiguous else code, details)
        # The error may come from a library, and mean a fault of the service instead of the request.
        place = traceback.extract_tb((error.__cause__ or error).__traceback__)[-1]
        self._log.write(f"{name} rejected a request: {error!r:.300} ({place.filename}, line {place.lineno})")
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))

    def _forward(self, name: str, context: CallContext) -> Callable[[Any], Any] | None:
        """Returns the method of the leader; None if this node leads, knows no leader, or must not forward the call."""
        address = self._raft.leader.address
        if self._stub is None or not address or self._raft.state is State.LEADER or origin_of(context) is not None:
            return None
        return self._method_at(address, name, context)

    def _method_at(self, address: str, name: str, context: CallContext, *metadata: Any) -> Callable[[Any], Any] | None:
        assert self._stub is not None
        if address not in self._channels:
            self._channels[address] = Channel(address, self._security.outgoing)
        client = b",".join(context.peer_identities() or ()).decode()
        if (method := getattr(self._stub(self._channels[address]), name, None)) is None:
            return None
        return partial(method, timeout=context.time_remaining(), metadata=((FORWARDED, client), *metadata))

    async def _relay(self, call: Any) -> AsyncGenerator[Any, None]:
        """Yields the responses of the leader. Ends when there is a new one, since the old one may be cut off."""
        end = partial(call.end, grpc.StatusCode.UNAVAILABLE, NotLeaderError.message)
        unobserve = self._raft.observe(lambda _: end() if self.follows_leader else None)
        try:
            async for response in call:
                yield response
        finally:
            unobserve()
            call.cancel()

    def identify(self, context: CallContext) -> CallContext:
        """Returns the context of the client's own call, if another node has forwarded it."""
        nodes = self._security.peer_names
        if not nodes or nodes.isdisjoint(name.decode() for name in context.peer_identities() or ()):
            return context
        client = origin_of(context)
        return context if client is None else _ForwardedContext(context, client)


class _ForwardedContext:
    """The context of a call that another node has forwarded. Its peer is the client."""

    def __init__(self, context: CallContext, client: str) -> None:
        self._context = context
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def peer_identities(self) -> Iterable[bytes] | None:
        return self._client.encode().split(b",") if self._client else None


def origin_of(context: CallContext) -> str | None:
    """Returns the TLS names of the client of a forwarded call; None if no node has forwarded the call."""
    names = dict(context.invocation_metadata() or ()).get(FORWARDED)
    return None if names is None else str(names)
