"""Drives the calls of blocking threads: chooses between a lane and the event loop for each of them."""

import msgspec

from pyraft_lite.objects.client.call import Call
from pyraft_lite.objects.client.contexts import Key, key_for
from pyraft_lite.objects.client.direct.attempt import DirectAttempt
from pyraft_lite.objects.client.direct.lane import Lane
from pyraft_lite.objects.client.drivers.event_loop import EventLoopDriver
from pyraft_lite.objects.client.drivers.first_attempt import cancel, first_response, may_bypass_loop, prepare
from pyraft_lite.objects.client.interface import Client, RunOnLoop
from pyraft_lite.objects.client.resources import Resources
from pyraft_lite.objects.messages import ExactResponse
from pyraft_lite.objects.methods import Method

MAX_CALLERS = 24
"""Concurrent calls above which all go through the event loop, whose large batches then cost less."""


class DirectCaller:
    """Makes the calls of all threads but that of the event loop. It takes no lock; see ``direct``."""

    def __init__(self, client: Client, driver: EventLoopDriver, run: RunOnLoop) -> None:
        self.client = client
        self._state = driver.state
        self._resume = driver.resume
        self._run = run
        self._callers: set[object] = set()
        # The event loop abandons the command of an interrupted thread later, and no call may overtake that (G2). So
        # after an exception, the lanes are unused until a call has passed through the event loop.
        self._latest_failure = object()
        self._handled_failure = self._latest_failure

    def respond(self, method: Method, arguments: bytes, key: Key | None) -> ExactResponse:
        """The blocking form of :meth:`ObjectClient.respond`."""
        failure = self._latest_failure
        caller = object()
        try:
            self._callers.add(caller)
            own = self._state.resources.get()
            if own is not None and failure is self._handled_failure and len(self._callers) <= MAX_CALLERS:
                lane = self._lane_for(own, method, arguments)
                if lane is not None:
                    return self.respond_on(own, lane, method, arguments, key or key_for(method, arguments))
            response = self._run(self.client.respond(method, arguments, key))
        except BaseException:
            self._latest_failure = caller
            raise
        finally:
            self._callers.discard(caller)
        self._handled_failure = failure
        return response

    def _lane_for(self, own: Resources, method: Method, arguments: bytes) -> Lane | None:
        """Returns the lane for a call of this thread; None if the event loop must make the call."""
        if self._state.has_loop_link:  # It records its commands in the lane's slot, which allows only one writer (G4).
            return None
        loop = own.loop
        if loop is None or not may_bypass_loop(self._state, method, arguments):
            return None
        lane = own.lane_for(method)
        if not lane.link.note_call(loop):
            return None
        return lane

    def respond_on(
        self, own: Resources, lane: Lane, method: Method, arguments: bytes, key: Key | None
    ) -> ExactResponse:
        """Makes the first attempt on a lane, and leaves any others to the event loop."""
        state = self._state
        attempt = DirectAttempt(Call(state, method, arguments, key), state.time_limit, self._resume)
        try:
            if prepare(state, own, attempt) and not attempt.is_taken_over:
                lane.send(attempt, msgspec.msgpack.encode(attempt.request))
            response = first_response(state, attempt)
            if response is not None:
                return response
            return self._run(attempt.finish())
        except BaseException:
            cancel(state.own, attempt)
            raise
