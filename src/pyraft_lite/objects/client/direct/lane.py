"""Shares a blocking connection between threads: its holder sends the calls of the waiting ones in the same request."""

import threading
from collections.abc import Callable, Sequence

from grpc_lite import system
from grpc_lite.client.blocking import BlockingConnection
from grpc_lite.status import CallError
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.objects.client.direct.call import DirectCall, no_response
from pyraft_lite.objects.client.direct.link import Link
from pyraft_lite.objects.client.sending import GRACE, LINGER, MOST_CALLS

Exchange = Callable[[BlockingConnection, list[bytes], float], Sequence[bytes | CallError]]
"""Sends calls in one request with a timeout, and returns their outcomes. Calls without one start over."""


class Lane:
    """Carries one kind of call, as a ``Sender`` does on the event loop."""

    def __init__(self, channel: LeaderChannel, exchange: Exchange) -> None:
        self.link = Link(channel)
        self._exchange = exchange
        self._waiting: dict[DirectCall, bytes] = {}  # The thread that removes a call is responsible for its outcome.
        self._sent_at = self._round_trip = 0.0

    def send(self, call: DirectCall, request: bytes) -> None:
        """Makes one attempt, and sets the outcome of the call. The call stays unsent if the connection is slow."""
        batch: list[DirectCall] = []
        try:
            if self.link.acquire(call) or self._wait_for_turn(call, request):
                self._send_batch(call, request, batch)
            self._leave(call)
        except BaseException:
            self._leave(call)
            for each in batch:
                each.set_outcome(no_response())
            raise

    def _leave(self, call: DirectCall) -> None:
        self._waiting.pop(call, None)
        if self.link.release(call) and self._waiting:
            for first in [*self._waiting][:1]:
                first.wake()

    def _wait_for_turn(self, call: DirectCall, request: bytes) -> bool:
        """Returns True with the connection, or False when the call has an outcome."""
        if self._round_trip > LINGER:  # The call would wait here, and then again on the event loop.
            call.set_outcome(None)
            return False
        wakeup = threading.Lock()
        wakeup.acquire()
        call.wakeup = wakeup
        self._waiting[call] = request
        has_turn, end = False, self._sent_at + LINGER
        while call in self._waiting and not (has_turn := self.link.acquire(call)):
            if not wakeup.acquire(timeout=max(end - system.monotonic(), 0)):
                break
        if self._waiting.pop(call, None) is not None:
            if not has_turn:
                call.set_outcome(None)
            return has_turn
        self._leave(call)
        while not call.has_outcome:
            left = call.deadline + GRACE - system.monotonic()
            if not wakeup.acquire(timeout=min(max(left, 0), threading.TIMEOUT_MAX)):
                call.set_outcome(no_response())
        return False

    def _send_batch(self, call: DirectCall, request: bytes, batch: list[DirectCall]) -> None:
        self._sent_at = system.monotonic()
        connection = self.link.connection
        if connection is None:
            call.set_outcome(None)
            return
        batch.append(call)
        requests = [request]
        # A signal handler may suspend the main thread, and wait for the others.
        if self._waiting and threading.get_ident() != threading.main_thread().ident:
            requests += self._take_waiting(call.timeout, batch)
        outcomes = iter(self._exchange(connection, requests, call.timeout))
        self._round_trip = system.monotonic() - self._sent_at
        for each in batch:
            each.set_outcome(next(outcomes, None))

    def _take_waiting(self, timeout: float, batch: list[DirectCall]) -> list[bytes]:
        """Moves the waiting calls that have this timeout to a batch, and returns their requests."""
        requests = []
        for call in [*self._waiting][: MOST_CALLS - 1]:
            if call.timeout == timeout:
                batch.append(call)  # First, so that an interruption cannot lose the call.
                if (request := self._waiting.pop(call, None)) is None:
                    batch.pop()
                else:
                    requests.append(request)
        return requests
