"""The first attempt of a call, which the calling thread makes, and the takeover of that call by the event loop."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

import grpc

from grpc_lite import system
from grpc_lite.signal_handlers import is_from_signal_handler
from grpc_lite.status import CallError
from pyraft_lite.objects.client.call import Call
from pyraft_lite.objects.client.session import ClientSession
from pyraft_lite.objects.messages import Command, ExactResponse

Resume = Callable[["DirectAttempt", bytes | CallError | None], Coroutine[Any, Any, ExactResponse]]


class DirectAttempt:
    """The state that the calling thread shares with the thread that sends its batch, and with the event loop.

    The calling thread writes only to this object, never to the ``Call``. A signal handler may suspend the thread just
    before it sets ``request``, while the event loop takes the call over and sends it with a new sequence number. If
    the thread then replaced the request of the call, a retry would run the command twice.

    Args:
        resume: Finishes the call on the event loop; see :meth:`EventLoopDriver.resume`.

    Attributes:
        deadline: When the call fails, by ``system.monotonic``.
        session: Set before a command reserves its sequence number.
        request: Set before the attempt can be sent, and never changed afterward.
        has_outcome: Until then, the attempt must be assumed to be in flight.
        outcome: The response, or the error; None if the attempt had no effect, and the call can start over.
        is_taken_over: The calling thread must not send the attempt, and must ignore its outcome.
        wakeup: A locked lock, if the calling thread has to wait for a different one.
    """

    _task: asyncio.Task[ExactResponse] | None = None
    _starts_over = False

    def __init__(self, call: Call, timeout: float, resume: Resume) -> None:
        self.call = call
        self.timeout = timeout
        self.deadline = system.monotonic() + timeout
        self.session: ClientSession | None = None
        self.request: Command | None = None
        self.has_outcome = False
        self.outcome: bytes | CallError | None = None
        self.is_taken_over = False
        self.wakeup: threading.Lock | None = None
        self._resume = resume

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
            outcome = self._assumed_outcome()
            self._starts_over = outcome is None
            self._task = asyncio.create_task(self._resume(self, outcome))
            self._task.add_done_callback(lambda done: done.cancelled() or done.exception())  # It may have no reader.
        if self._starts_over and self.session is not None:  # The thread may have reserved its number only by now.
            self.session.finish(self)
        return self._task

    def _assumed_outcome(self) -> bytes | CallError | None:
        if self.request is None:
            return None
        if not self.has_outcome:
            return no_response()
        return self.outcome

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
