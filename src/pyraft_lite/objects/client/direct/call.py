"""A call whose first attempt a blocking thread makes, and its takeover by the event loop."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

import grpc

from grpc_lite import system
from grpc_lite.signal_handlers import is_from_signal_handler
from grpc_lite.status import CallError
from pyraft_lite.objects.client.contexts import Key
from pyraft_lite.objects.client.session import ClientSession
from pyraft_lite.objects.messages import Command, ExactResponse
from pyraft_lite.objects.methods import Method


class FirstAttempt(NamedTuple):
    """An attempt that may have reached the leader. A query has no session."""

    request: Command
    session: ClientSession | None
    outcome: bytes | CallError


Resume = Callable[["DirectCall", FirstAttempt | None], Coroutine[Any, Any, ExactResponse]]


class DirectCall:
    """The state that the calling thread shares with the thread that sends its batch, and with the event loop.

    Args:
        resume: Finishes the call on the event loop.

    Attributes:
        session: Set before a command reserves its sequence number.
        request: Set before the call can be sent.
        has_outcome: Until then, the attempt must be assumed to be in flight.
        outcome: The response, or the error; None if the attempt had no effect, and the call can start over.
        is_taken_over: The calling thread must not send the call, and must ignore its outcome.
        wakeup: A locked lock, if the calling thread has to wait for a different one.
    """

    def __init__(self, method: Method, arguments: bytes, key: Key | None, timeout: float, resume: Resume) -> None:
        self.method, self.arguments, self.key, self.timeout = method, arguments, key, timeout
        self.deadline = system.monotonic() + timeout
        self.session: ClientSession | None = None
        self.request: Command | None = None
        self.has_outcome = self.is_taken_over = False
        self.outcome: bytes | CallError | None = None
        self.wakeup: threading.Lock | None = None
        self._resume = resume
        self._first: FirstAttempt | None = None
        self._task: asyncio.Task[ExactResponse] | None = None

    def set_outcome(self, outcome: bytes | CallError | None) -> None:
        if not self.has_outcome:
            self.outcome = outcome
            self.has_outcome = True
        if self.wakeup is not None:
            self.wake()

    def wake(self) -> None:
        if self.wakeup is not None:
            try:
                self.wakeup.release()
            except RuntimeError as error:  # The thread has already been woken.
                if is_from_signal_handler(error):
                    raise

    # -- on the event loop --------------------------------------------------------------------------------------------

    def take_over(self) -> asyncio.Task[ExactResponse]:
        """Returns the task that finishes the call. The calling thread may be anywhere in its attempt."""
        if self._task is None:
            # The thread sets ``request`` and then reads this flag, so at least one side sees the other.
            self.is_taken_over = True
            outcome = self.outcome if self.has_outcome else no_response()
            if self.request is not None and outcome is not None:
                self._first = FirstAttempt(self.request, self.session, outcome)
            self._task = asyncio.create_task(self._resume(self, self._first))
            self._task.add_done_callback(lambda done: done.cancelled() or done.exception())  # It may have no reader.
        if self._first is None and self.session is not None:
            self.session.finish(self)
        return self._task

    async def finish(self) -> ExactResponse:
        return await self.take_over()

    def cancel(self) -> None:
        """Gives up the call of a thread that was interrupted (G2)."""
        if self._task is not None:
            self._task.cancel()
        if self.session is not None:
            if self.request is not None and self in self.session.in_flight:
                self.session.abandon(self.request)
            self.session.finish(self)


def no_response() -> CallError:
    """Returns the outcome of an attempt whose response no thread will read in time."""
    return CallError(grpc.StatusCode.UNAVAILABLE, "the thread that sent the call was interrupted")
