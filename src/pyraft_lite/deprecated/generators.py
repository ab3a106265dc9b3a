"""The generator-based service API, deprecated since 0.12.0.

A method yields a command and receives its outcome, or yields :data:`READ` before a linearizable read. New programs
write coroutine methods that await ``Raft.apply`` and ``Raft.read_index``; see ``docs/services/writing.md``.

The names warn when they are used, not when they are imported, since ``from pyraft_lite import *`` still provides them.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import AsyncExitStack, aclosing
from copy import deepcopy
from functools import cached_property, partial, wraps
from typing import Any, ClassVar

import grpc

from grpc_lite.messages import EOF
from grpc_lite.server.context_view import ContextView
from grpc_lite.server.interface import CallContext
from pyraft_lite.core.errors import NotLeaderError, RaftError
from pyraft_lite.deprecated import warn
from pyraft_lite.node.services.interceptor import Interceptor
from pyraft_lite.node.services.relay import Relay
from pyraft_lite.program.security import PLAINTEXT, Security
from pyraft_lite.runtime import Raft, State
from pyraft_lite.transport.error_codes import abort_with

READ = None

_COROUTINES = "coroutine methods that await Raft.apply and Raft.read_index"


class ReplicatedService:
    """Base of a servicer with :func:`replicated` methods."""

    stub: ClassVar[type[Any]]
    security: Security = PLAINTEXT
    client: frozenset[str] = frozenset()
    repeatable: ClassVar[bool] = True

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        warn("ReplicatedService", "0.12.0", _COROUTINES, depth=1)

    def __init__(self, raft: Raft, *, forward: bool = False) -> None:
        self.raft = raft
        self._forwards = forward

    def _attach_to_node(self, security: Security, cleanup: AsyncExitStack) -> None:
        """Called by ``Node.add_service``."""
        self.security = security
        cleanup.push_async_callback(self.close)

    @cached_property
    def interceptor(self) -> Interceptor:
        return Interceptor(self.raft, self.security, self.stub if self._forwards else None)

    def client_of(self, context: CallContext) -> frozenset[str]:
        """Returns the TLS names of the client of a call, also if another node has forwarded it."""
        if not self.security.is_required:
            return frozenset()
        return frozenset(name.decode() for name in self.interceptor.identify(context).peer_identities() or ())

    def end_streams(self) -> None:
        """Ends streams after the requests that they have read."""
        self.raft.announce_stop()

    async def close(self) -> None:
        """Closes the connections to other nodes."""
        await self.interceptor.close()


class _Wrapped(ContextView):
    """The context for forwarding a method that a subclass may wrap, and whose messages therefore bypass the context."""

    def __init__(self, context: CallContext, requests: Any = None) -> None:
        super().__init__(context)
        self._requests = None if requests is None else aiter(requests)

    async def read(self) -> Any:
        return EOF if self._requests is None else await anext(self._requests, EOF)

    async def write(self, message: object) -> None:
        """Does nothing, since the method yields the response."""

    async def send_initial_metadata(self, metadata: object) -> None:
        """Does nothing, since only the subclass can have headers, and it has sent them already."""


def replicated(method: Callable[[Any, Any], Generator[Any, Any, Any]]) -> Callable[[Any, Any, CallContext], Any]:
    """Makes a method from a generator that yields its commands."""
    warn("replicated", "0.12.0", _COROUTINES, depth=1)

    async def run(self: ReplicatedService, request: Any, context: CallContext) -> Any:
        self.client = self.client_of(context)
        steps, has_effect = method(self, request), False
        outcome: Any = None
        while True:
            try:
                command = steps.send(outcome)
            except StopIteration as end:
                return end.value
            try:
                if command is READ:
                    outcome = await self.raft.read_index()
                else:
                    outcome = await self.raft.apply(command)
                    has_effect = True
            except RaftError as error:
                had_effect = has_effect or not (command is READ or isinstance(error, NotLeaderError))
                if had_effect and not self.repeatable:
                    await abort_with(context, error, retriable=False)
                raise

    @wraps(method)
    async def answer(self: ReplicatedService, request: Any, context: CallContext) -> Any:
        relay = None
        if self._forwards and self.raft.state is not State.LEADER:
            handler = grpc.unary_unary_rpc_method_handler(run)
            relay = Relay(_Wrapped(context), handler, deepcopy(request))  # The method may change its request.
        return await self.interceptor.answer(method.__name__, partial(run, self), False, relay, request, context)

    return answer


def replicated_stream(
    method: Callable[[Any, Any], Generator[Sequence[bytes], Any, Any]],
) -> Callable[[Any, AsyncIterator[Any], CallContext], AsyncIterator[Any]]:
    """Makes a method for a stream from a generator that yields the commands of one request."""
    warn("replicated_stream", "0.12.0", "an asynchronous generator that iterates over Raft.apply_stream", depth=1)

    async def run(self: ReplicatedService, requests: AsyncIterator[Any], context: CallContext) -> AsyncIterator[Any]:
        client, begun = self.client_of(context), deque[Generator[Sequence[bytes], Any, Any]]()

        async def batches() -> AsyncIterator[Sequence[bytes]]:
            async for request in requests:
                self.client = client
                begun.append(method(self, request))
                yield next(begun[-1])

        async for applied in self.raft.apply_stream(batches()):
            try:
                begun.popleft().send(applied)
            except StopIteration as end:
                yield end.value

    @wraps(method)
    async def answer(self: ReplicatedService, requests: AsyncIterator[Any], context: CallContext) -> AsyncIterator[Any]:
        relay = Relay(_Wrapped(context, requests), grpc.stream_stream_rpc_method_handler(run), None)
        answers = self.interceptor.answer_all(method.__name__, partial(run, self), relay, requests, context)
        async with aclosing(answers):
            async for response in answers:
                yield response

    return answer
