"""Shares a blocking connection between threads: its holder sends the calls of the waiting ones in the same request."""

import threading
from collections.abc import Callable, Sequence

from grpc_lite import system
from grpc_lite.client.blocking import BlockingConnection
from grpc_lite.status import CallError
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.objects.client.batches import MOST_CALLS
from pyraft_lite.objects.client.direct.attempt import DirectAttempt, no_response
from pyraft_lite.objects.client.direct.link import Link
from pyraft_lite.objects.client.sending import GRACE, LINGER

Exchange = Callable[[BlockingConnection, list[bytes], float], Sequence[bytes | CallError]]
"""Sends calls in one request with a timeout, and returns their outcomes. Calls without one start over."""


class Lane:
    """Carries one kind of call, as a ``Sender`` does on the event loop."""

    def __init__(self, channel: LeaderChannel, exchange: Exchange) -> None:
        self.link = Link(channel)
        self._exchange = exchange
        self._waiting: dict[DirectAttempt, bytes] = {}  # The thread that removes an attempt must set its outcome.
        self._sent_at = 0.0
        self._round_trip = 0.0

    def send(self, attempt: DirectAttempt, request: bytes) -> None:
        """Sends an attempt, and sets its outcome. It stays unsent if the connection is slow."""
        batch: list[DirectAttempt] = []
        try:
            if self.link.acquire(attempt) or self._wait_for_turn(attempt, request):
                self._send_batch(attempt, request, batch)
            self._leave(attempt)
        except BaseException:
            self._leave(attempt)
            for each in batch:
                each.set_outcome(no_response())
            raise

    def _leave(self, attempt: DirectAttempt) -> None:
        self._waiting.pop(attempt, None)
        if self.link.release(attempt) and self._waiting:
            waiting = [*self._waiting]  # An atomic copy: a different thread may have emptied the dictionary by now.
            if waiting:
                waiting[0].wake()

    def _wait_for_turn(self, attempt: DirectAttempt, request: bytes) -> bool:
        """Returns True with the connection, or False when the attempt has an outcome."""
        if self._round_trip > LINGER:  # The call would wait here, and then again on the event loop.
            attempt.set_outcome(None)
            return False
        wakeup = threading.Lock()
        wakeup.acquire()
        attempt.wakeup = wakeup
        self._waiting[attempt] = request
        has_turn = False
        end = self._sent_at + LINGER
        while attempt in self._waiting:
            has_turn = self.link.acquire(attempt)
            if has_turn:
                break
            if not wakeup.acquire(timeout=max(end - system.monotonic(), 0)):
                break
        if self._waiting.pop(attempt, None) is not None:
            if not has_turn:
                attempt.set_outcome(None)
            return has_turn
        self._leave(attempt)  # A different thread has put the attempt into its batch.
        while not attempt.has_outcome:
            left = attempt.deadline + GRACE - system.monotonic()
            if not wakeup.acquire(timeout=min(max(left, 0), threading.TIMEOUT_MAX)):
                attempt.set_outcome(no_response())
        return False

    def _send_batch(self, attempt: DirectAttempt, request: bytes, batch: list[DirectAttempt]) -> None:
        self._sent_at = system.monotonic()
        connection = self.link.connection
        if connection is None:
            attempt.set_outcome(None)
            return
        batch.append(attempt)
        requests = [request]
        # A signal handler may suspend the main thread, and wait for the others.
        if self._waiting and threading.get_ident() != threading.main_thread().ident:
            requests += self._take_waiting(attempt.timeout, batch)
        outcomes = iter(self._exchange(connection, requests, attempt.timeout))
        self._round_trip = system.monotonic() - self._sent_at
        for each in batch:
            each.set_outcome(next(outcomes, None))

    def _take_waiting(self, timeout: float, batch: list[DirectAttempt]) -> list[bytes]:
        """Moves the waiting attempts that have this timeout to a batch, and returns their requests."""
        requests = []
        for attempt in [*self._waiting][: MOST_CALLS - 1]:
            if attempt.timeout == timeout:
                batch.append(attempt)  # First, so that an interruption cannot lose the call.
                request = self._waiting.pop(attempt, None)
                if request is None:
                    batch.pop()
                else:
                    requests.append(request)
        return requests
