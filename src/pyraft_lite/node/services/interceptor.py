"""Runs the calls of an application: forwards them to the leader, and turns errors into statuses.

A call passes through up to three layers:

1. ``_answer_serialized``, only if the service forwards calls or has interceptors.
2. The application's interceptors.
3. ``answer`` or ``answer_all``, which run the method here or on the leader.

Layer 3 turns the errors of Raft into statuses, so that no interceptor can hide from a client whether to retry. The
application's own exceptions pass through its interceptors first, as under ``grpc.aio``.
"""

import asyncio
import inspect
import logging
import traceback
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, aclosing
from functools import partial, update_wrapper
from types import CoroutineType
from typing import Any, NoReturn

import grpc
from google.protobuf.message import DecodeError

from grpc_lite.client.call import ClientCall
from grpc_lite.client.channel import Channel
from grpc_lite.logs import LimitedLog
from grpc_lite.server.handlers import Behaviour, CallDetails, behaviour_of, find_handler, handler_like
from grpc_lite.server.interceptors import (
    ServerInterceptor,
    choose_handler,
    not_async,
    run_serialized,
    single_request,
    single_response,
)
from grpc_lite.server.interface import CallContext, GenericHandler, MethodHandler
from grpc_lite.status import CallError, forbids_retry, reason_metadata
from pyraft_lite.core import State
from pyraft_lite.core.errors import DiskFullError, NotLeaderError, OverloadedError, RaftError, ShutdownError
from pyraft_lite.node.services.call_scope import enter_call
from pyraft_lite.node.services.failures import (
    ErrorKinds,
    PreconditionError,
    deciding_error,
    forbid_retry,
    has_commands,
    unwrap_group,
)
from pyraft_lite.node.services.origin import FORWARDED as FORWARDED
from pyraft_lite.node.services.origin import has_peer_name, identify, origin_of
from pyraft_lite.node.services.relay import Relay
from pyraft_lite.program.security import Security
from pyraft_lite.runtime import Raft
from pyraft_lite.runtime.proposal_count import ProposalCount, current_count
from pyraft_lite.transport.error_codes import abort_with

MAX_WRAPPED = 1024
"""The most methods whose handlers are reused. A generic handler may accept any path."""

_ERRORS = (RaftError, CallError, ValueError, DecodeError, PreconditionError)
"""Errors of a method that have a status. The server reports others as UNKNOWN, and logs their tracebacks."""

_NONE = None, None

logger = logging.getLogger("node")


class Interceptor(grpc.GenericRpcHandler):  # type: ignore[type-arg]
    """Stands between the server and the methods of a service. Generated code registers the methods here.

    Args:
        stub: The generated stub, to forward calls; None: clients have to find the leader. A method that
            the stub lacks always runs on this node.
        unrepeatable: See :meth:`~pyraft_lite.node.node.Node.add_service`. A mapping has a function for each unary
            method, which says whether a request that failed with a RaftError or CallError is unrepeatable.
        reason_for: Returns the reason code that is sent with an error.
        interceptors: The application's interceptors, the outermost first.
    """

    follows_leader = True
    """Calls are forwarded to whichever node leads. False: :meth:`_route` alone decides where a call runs."""

    def __init__(
        self,
        raft: Raft,
        security: Security,
        stub: Callable[[Any], Any] | None = None,
        unrepeatable: Collection[str] = (),
        reason_for: Callable[[Exception], str] | None = None,
        interceptors: Sequence[ServerInterceptor] = (),
    ) -> None:
        self._raft = raft
        self._security = security
        self._stub = stub
        self._unrepeatable = unrepeatable
        self._reason_for = reason_for
        self._wrapped: dict[str, tuple[MethodHandler, MethodHandler]] = {}
        self._interceptors = interceptors
        self._method_errors: ErrorKinds = (RaftError, CallError) if interceptors else _ERRORS
        self._handlers: list[GenericHandler] = []
        self._channels: dict[str, Channel] = {}
        self._log = LimitedLog(logger)
        self._managed = raft.managed if self.follows_leader else None

    async def close(self) -> None:
        """Closes the connections to other nodes."""
        for channel in self._channels.values():
            await channel.close()

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Sequence[GenericHandler]) -> None:
        self._handlers.extend(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, MethodHandler]) -> None:
        """Does nothing, since generated code also adds these methods as a generic handler."""

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "MethodHandler | None":
        path = handler_call_details.method
        handler = find_handler(self._handlers, handler_call_details)
        if handler is None:
            return None
        if self._stub is None and not self._interceptors:
            return self._wrap(path, handler, None)
        # With a serializer, grpcio fails a call whose method returns None.
        serializer = bytes if handler.response_serializer else None
        return handler_like(handler, partial(self._answer_serialized, path, handler), None, serializer)

    async def _answer_serialized(self, path: str, handler: MethodHandler, request: Any, context: CallContext) -> Any:
        """Answers a call whose messages are serialized. A stream of responses is written to the context."""
        if self.follows_leader and (self._stub is not None or self._security.is_required):
            context = identify(context, self._security)
        else:
            context = self.identify(context)
        if self._stub is None or (self.follows_leader and self._raft.state is State.LEADER):
            return await self._intercept(path, handler, None, request, context)
        relay = Relay(context, handler, request)
        try:
            response = await self._intercept(path, handler, relay, request, relay)
        except Exception as error:
            response = await relay.finish(None)
            if not relay.has_succeeded:
                raise
            self._log.write(f"ignoring an interceptor's error after {path} succeeded on the leader: {error!r:.300}")
            return response
        return await relay.finish(response)

    async def _intercept(
        self, path: str, handler: MethodHandler, relay: Relay | None, request: Any, context: CallContext
    ) -> Any:
        name = path.rpartition("/")[2]
        if not self._interceptors:
            if handler.unary_unary is None:
                return await run_serialized(self._wrap(path, handler, relay), handler, request, context)
            # The same for the most common calls, without the cost of a new handler.
            request = await single_request(handler, request, context)
            response = await self.answer(name, handler.unary_unary, False, relay, request, context)
            return single_response(handler, response, context)

        def find(details: CallDetails) -> "MethodHandler | None":
            found = find_handler(self._handlers, details)
            if found is None or relay is not None:
                return found and self._wrap(path, found, relay)
            original, wrapped = self._wrapped.get(path, _NONE)
            if original is not found:
                wrapped = self._wrap(path, found, None)
                if len(self._wrapped) < MAX_WRAPPED:
                    self._wrapped[path] = found, wrapped
            return wrapped

        before = self._raft.state, self._raft.term
        try:
            try:
                details = CallDetails(path, tuple(context.invocation_metadata() or ()))
                chosen = await choose_handler(self._interceptors, find, details)
                if chosen is None or chosen.unary_unary is None or chosen is not self._wrapped.get(path, _NONE)[1]:
                    return await run_serialized(chosen, handler, request, context)
                # The same for a unary call that the interceptors have only let through, without inspecting its handler.
                answer: Behaviour = chosen.unary_unary
                response = await answer(await single_request(chosen, request, context), context)
                return single_response(chosen, response, context)
            except Exception as raised:  # An interceptor may need the leader, for example to look up a token.
                if not self._needs_leader(raised, before) or not (responses := self._forward(name, relay, context)):
                    raise
                await _last(responses)
                return None
        except asyncio.CancelledError:  # As in ``answer``: an interceptor may still work after the method.
            is_listed = name in self._unrepeatable and not isinstance(self._unrepeatable, Mapping)
            if is_listed and not handler.response_streaming:
                forbid_retry(context)
            raise
        except Exception as raised:
            error = deciding_error(raised, _ERRORS)
            had_no_effect = isinstance(error, RaftError) and not self._may_have_led(before)
            await self._abort(name, error, context, retriable=had_no_effect or name not in self._unrepeatable)

    def _wrap(self, path: str, handler: MethodHandler, relay: Relay | None) -> MethodHandler:
        """Adds layer 3 to a handler. Interceptors rely on a coroutine or a generator to remain one."""
        name = path.rpartition("/")[2]
        method = behaviour_of(handler)
        answer: Behaviour
        if not handler.response_streaming:
            answer = partial(self.answer, name, method, bool(handler.request_streaming), relay)
        elif inspect.iscoroutinefunction(method):
            answer = partial(self._answer_by_writing, name, method, relay)
        else:
            answer = partial(self.answer_all, name, method, relay)
        if self._interceptors:
            update_wrapper(answer, method)  # Some read the method's name, or the attributes of its decorators.
        elif self._stub is None and self._security.tls is not None and self._security.peer_names:
            answer = partial(self._identified, answer)
        return handler_like(handler, answer, handler.request_deserializer, handler.response_serializer)

    def _identified(self, answer: Behaviour, request: Any, context: CallContext) -> Any:
        return answer(request, self.identify(context))

    def identify(self, context: CallContext) -> CallContext:
        """Returns the context of the client's own call, if a node has forwarded it over TLS."""
        return identify(context, self._security) if has_peer_name(context, self._security) else context

    async def answer(
        self, name: str, method: Behaviour, is_stream: bool, relay: Relay | None, request: Any, context: CallContext
    ) -> Any:
        """Answers a call with one response. This node's method runs first, unless it would read a stream."""
        before = self._raft.state, self._raft.term
        if name in self._unrepeatable:
            current_count.set(ProposalCount())
        try:
            if relay is not None and (is_stream or not self.follows_leader):
                if responses := self._forward(name, relay, context):
                    return await _last(responses)
                await relay.stay()
            if self._managed is not None and (held := self._managed.hold()):
                await held
            try:
                response = method(request, context if self._managed is None else enter_call(context))
                if type(response) is not CoroutineType and not inspect.isawaitable(response):
                    raise not_async(name, response)
                return await response
            except Exception as raised:
                if not self._needs_leader(raised, before) or not (responses := self._forward(name, relay, context)):
                    raise
            return await _last(responses)
        except asyncio.CancelledError:  # If the node is stopping, the status will be UNAVAILABLE.
            if self._is_unrepeatable(name, request, ShutdownError()):
                forbid_retry(context)
            raise
        except Exception as raised:
            error = deciding_error(raised, self._method_errors)
            had_no_effect = isinstance(error, RaftError) and not self._may_have_led(before)
            retriable = had_no_effect or not self._is_unrepeatable(name, request, error)
            await self._abort(name, error, context, retriable=retriable)

    async def answer_all(
        self, name: str, method: Behaviour, relay: Relay | None, request: Any, context: CallContext
    ) -> AsyncGenerator[Any, None]:
        """Answers a call with a stream of responses. It is always the leader's, if this node may forward the call."""
        try:
            responses: Any = self._forward(name, relay, context)
            if responses is None:
                if relay is not None:
                    await relay.stay()
                if self._managed is not None and (held := self._managed.hold()):
                    await held
                responses = method(request, context if self._managed is None else enter_call(context))
            if hasattr(responses, "__aiter__"):
                async with aclosing(responses):
                    async for response in responses:
                        yield response
            elif inspect.isawaitable(responses):
                await responses  # The method writes to the context.
            else:
                raise not_async(name, responses)
        except Exception as raised:
            error = deciding_error(raised, self._method_errors)
            await self._abort(name, error, context, retriable=name not in self._unrepeatable)

    async def _answer_by_writing(
        self, name: str, method: Behaviour, relay: Relay | None, request: Any, context: CallContext
    ) -> None:
        async with aclosing(self.answer_all(name, method, relay, request, context)) as responses:
            async for response in responses:
                await context.write(response)

    def _is_unrepeatable(self, name: str, request: Any, error: Exception) -> bool:
        if name not in self._unrepeatable:
            return False
        if isinstance(self._unrepeatable, Mapping) and isinstance(error, RaftError | CallError):
            return bool(self._unrepeatable[name](request, error))
        return True

    def _needs_leader(self, raised: Exception, before: tuple[State, int]) -> bool:
        """Returns whether a call needs the leader, and none of its commands can have had an effect here."""
        return isinstance(unwrap_group(raised, _ERRORS), NotLeaderError) and not self._may_have_led(before)

    def _may_have_led(self, before: tuple[State, int]) -> bool:
        """Returns False if this node has not led since it had this state and term: it has proposed no commands then."""
        return before != (State.FOLLOWER, self._raft.term)

    async def _abort(self, name: str, error: Exception, context: CallContext, *, retriable: bool) -> NoReturn:
        if self._reason_for is not None:
            context.set_trailing_metadata(reason_metadata(self._reason_for(error)))
        if isinstance(error, RaftError):
            may_take_effect = has_commands() or not error.had_no_effect
            if isinstance(error, OverloadedError | DiskFullError) and may_take_effect and not retriable:
                await context.abort(grpc.StatusCode.UNKNOWN, str(error))  # Clients would retry RESOURCE_EXHAUSTED.
            await abort_with(context, error, retriable=retriable)
        if isinstance(error, CallError):
            code, details = error.status
            would_repeat = code is grpc.StatusCode.RESOURCE_EXHAUSTED and has_commands() and not retriable
            if would_repeat or forbids_retry(error):  # The latter if the leader's response is too large to relay.
                forbid_retry(context)
            is_ambiguous = code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED) and not retriable
            await context.abort(grpc.StatusCode.UNKNOWN if is_ambiguous else code, details)
        if isinstance(error, PreconditionError):
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        # The error may come from a library, and mean a fault of the service instead of the request.
        place = traceback.extract_tb((error.__cause__ or error).__traceback__)[-1]
        self._log.write(f"{name} rejected a request: {error!r:.300} ({place.filename}, line {place.lineno})")
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))

    def _route(self, name: str, context: CallContext) -> Callable[[Any], Any] | None:
        """Returns the method of the leader; None if this node leads, knows no leader, or must not forward the call."""
        address = self._raft.leader.address
        if self._stub is None or not address or self._raft.state is State.LEADER or origin_of(context) is not None:
            return None
        return self._method_at(address, name)

    def _method_at(self, address: str, name: str) -> Callable[..., Any] | None:
        assert self._stub is not None
        if address not in self._channels:
            self._channels[address] = Channel(address, self._security.outgoing)
        return getattr(self._stub(self._channels[address]), name, None)

    def _forward(self, name: str, relay: Relay | None, context: CallContext) -> AsyncGenerator[Any, None] | None:
        """Returns the responses of a different node; None if the call stays here."""
        if relay is None or not relay.is_undecided:
            return None
        stub_method = self._route(name, relay)
        if stub_method is None:
            return None
        return self._relay(relay, stub_method, context)

    async def _relay(
        self, relay: Relay, stub_method: Callable[..., Any], context: CallContext
    ) -> AsyncGenerator[Any, None]:
        call = relay.forward(stub_method)
        if not isinstance(call, ClientCall):  # A handwritten stub, whose method is a coroutine.
            yield await call
            return
        with ExitStack() as cleanup:
            cleanup.callback(call.cancel)
            if self.follows_leader and relay.streams_responses:
                # The old leader may be cut off, and would then leave the stream silent.
                end = partial(call.end, grpc.StatusCode.UNAVAILABLE, NotLeaderError.message)
                cleanup.callback(self._raft.observe(lambda _: end()))
            async with aclosing(relay.responses(call)) as responses:
                async for response in responses:
                    yield response
        if relay.outcome is not None and not relay.has_succeeded:
            await context.abort(*relay.outcome)


async def _last(responses: AsyncGenerator[Any, None]) -> Any:
    last = None
    async for response in responses:
        last = response
    return last
