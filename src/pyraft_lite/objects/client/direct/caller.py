"""Chooses between a lane and the event loop for each blocking call."""

from typing import Any, Protocol

import msgspec

from pyraft_lite.objects.client.contexts import Key, key_for
from pyraft_lite.objects.client.direct.call import DirectCall, FirstAttempt
from pyraft_lite.objects.client.direct.lane import Lane
from pyraft_lite.objects.client.interface import RunOnLoop
from pyraft_lite.objects.errors import OutcomeUnknownError
from pyraft_lite.objects.messages import SESSION_ENDED, ExactResponse, decode_response
from pyraft_lite.objects.methods import Method

MAX_CALLERS = 24
"""Concurrent calls above which all go through the event loop, whose large batches then cost less."""


class LoopClient(Protocol):
    """The part of ``ObjectClient`` that blocking threads use. The coroutines run on its event loop."""

    kind: type[Any]

    @property
    def is_connected(self) -> bool: ...
    @property
    def time_limit(self) -> float: ...
    @property
    def has_ready_session(self) -> bool: ...
    def may_bypass_loop(self, method: Method, arguments: bytes) -> bool: ...
    def lane_for(self, method: Method, arguments: bytes) -> Lane | None: ...
    def prepare(self, call: DirectCall) -> bool: ...
    def cancel(self, call: DirectCall) -> None: ...
    async def resume(self, call: DirectCall, first: FirstAttempt | None) -> ExactResponse: ...
    async def respond(self, method: Method, arguments: bytes, key: Key | None = None) -> ExactResponse: ...


class DirectCaller:
    """Makes the calls of all threads but that of the event loop."""

    def __init__(self, client: LoopClient, run: RunOnLoop) -> None:
        self.client = client
        self._run = run
        self._callers: set[object] = set()
        # The event loop abandons the command of an interrupted thread later, and no call may overtake that (G2). So
        # after an exception, the lanes are unused until a call has passed through the event loop.
        self._latest_failure = self._handled_failure = object()

    def respond(self, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        """The blocking form of :meth:`ObjectClient.respond`."""
        failure, caller = self._latest_failure, object()
        try:
            self._callers.add(caller)
            may_send = failure is self._handled_failure and len(self._callers) <= MAX_CALLERS
            if may_send and (lane := self.client.lane_for(method, arguments)):
                return self.respond_on(lane, method, arguments, key or key_for(method, arguments))
            response = self._run(self.client.respond(method, arguments, key))
        except BaseException:
            self._latest_failure = caller
            raise
        finally:
            self._callers.discard(caller)
        self._handled_failure = failure
        return response

    def respond_on(self, lane: Lane, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        client = self.client
        call = DirectCall(method, arguments, key, client.time_limit, client.resume)
        try:
            if client.prepare(call) and not call.is_taken_over:
                lane.send(call, msgspec.msgpack.encode(call.request))
            response = first_response(client, call)
            if response is not None:
                return response
            return self._run(call.finish())
        except BaseException:
            client.cancel(call)
            raise


def first_response(client: LoopClient, call: DirectCall) -> ExactResponse | None:
    """Finishes a call whose first attempt has succeeded. Returns None if the event loop must take it over."""
    if isinstance(call.outcome, bytes) and not call.is_taken_over:
        response = decode_response(call.outcome)
        if response.error != SESSION_ENDED:
            if call.session is not None:
                call.session.release(call)
            return response
    if not client.is_connected:  # Its event loop may have stopped.
        raise _closed(call)
    return None


def _closed(call: DirectCall) -> Exception:
    if call.method.is_command and (call.outcome is not None or call.is_taken_over):
        return OutcomeUnknownError(f"{call.method.name} may have taken effect: the connection was closed")
    return TimeoutError("the connection was closed")
