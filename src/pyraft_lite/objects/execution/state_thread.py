"""The thread on which a state machine does its work, so that a busy node still answers (G20)."""

import asyncio
import threading
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from grpc_lite import system
from pyraft_lite.core.errors import NotLeaderError, ShutdownError
from pyraft_lite.objects.execution.daemon_threads import start_daemon
from pyraft_lite.objects.execution.state_loop import StateLoop
from pyraft_lite.program.own_threads import in_own_thread
from pyraft_lite.runtime.calls.operations import notify
from pyraft_lite.runtime.machine.stuck import STUCK
from pyraft_lite.runtime.threads import switch_interval
from pyraft_lite.runtime.threads.jobs import Job, Outcome, outcome_of, resolve

PATIENCE = 0.005
"""Seconds for which the event loop waits for the thread, before it continues with its own work."""


class StateThread:
    """Runs jobs one at a time, in the order in which their callers ask. Call all methods on the event loop.

    The callers wait in line on the event loop, so a caller that is cancelled there costs no work. A job starts only
    after the caller of the previous one has resumed.

    Only one thread runs Python code at a time, so the event loop loses little if it waits for a short job. That saves a
    turn of the loop, and keeps calls in their batches.

    Args:
        state_loop: The loop of an existing thread that runs the jobs. By default, a new thread does.

    Attributes:
        is_rejecting: See :meth:`reject`.
        on_reject: Called by that method.
    """

    _loop: asyncio.AbstractEventLoop

    def __init__(self, state_loop: StateLoop | None = None) -> None:
        self._state_loop = state_loop
        self._outcomes: SimpleQueue[Outcome] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._line: OrderedDict[asyncio.Event, None] = OrderedDict()
        self._running: asyncio.Future[Any] | None = None  # A job for which the event loop has not waited.
        self._began = 0.0
        self._waited = 0.0  # Since the event loop was last known to turn.
        self._is_awaited = self._is_closed = self.is_rejecting = False
        self.on_reject: list[Callable[[], None]] = []

    def start(self) -> None:
        """Starts the thread if necessary. It keeps the caller's context variables, such as the decimal precision."""
        self._loop = asyncio.get_running_loop()
        if self._state_loop is None:
            state_loop = StateLoop()
            try:
                self._thread = start_daemon("raft-state", state_loop.run)
            except RuntimeError:  # There are too many threads.
                state_loop.close()
                raise
            self._state_loop = state_loop

    def close(self) -> None:
        """Fails the callers in line with ShutdownError. A thread of its own exits after the current job."""
        if self._thread is not None and self._state_loop is not None and not self._is_closed:
            self._state_loop.finish()
        self._is_closed = True
        switch_interval.restore(self)
        self._wake_all()

    async def wait_closed(self) -> None:
        """Waits for the thread to exit, unless it still runs a job, which may never finish."""
        if self._thread is not None and self._running is None:
            await in_own_thread(self._thread.join)

    @property
    def is_current(self) -> bool:
        """The caller is a job, or a task that a job has started. Any thread may ask."""
        return self._state_loop is not None and self._state_loop.thread is threading.current_thread()

    @property
    def is_running(self) -> bool:
        return self._running is not None

    @property
    def is_free(self) -> bool:
        """No job runs, and no caller waits."""
        return self._running is None and not (self._line or self._is_closed)

    @property
    def busy_time(self) -> float:
        """Seconds for which the current job has run; 0 without one."""
        return 0.0 if self._running is None else system.monotonic() - self._began

    @property
    def is_stuck(self) -> bool:
        return self.busy_time >= STUCK

    def runs(self, job: asyncio.Future[Any] | None) -> bool:
        """Returns whether this is the current job, even if its caller has been cancelled."""
        return job is not None and job is self._running

    def reject(self) -> None:
        """Fails the callers that are not patient, until the current job has finished."""
        self.is_rejecting = True
        self._wake_all()
        notify(self.on_reject)

    async def run[T](self, function: Callable[..., T], *arguments: Any, is_patient: bool = False) -> T:
        """Waits for the caller's turn, and returns the result of a job."""
        await self.wait_turn(is_patient=is_patient)
        return await self.begin(function, *arguments)

    async def wait_turn(self, *, is_patient: bool = False) -> None:
        """Returns when no job runs. Until its next ``await``, the caller may use what jobs change, or begin one.

        Raises:
            NotLeaderError: The thread rejects callers, and this one is not patient.
            ShutdownError: The thread is closed.
        """
        if self.is_free:
            return
        woken = asyncio.Event()
        self._line[woken] = None
        try:
            while True:
                if self._is_closed:
                    raise ShutdownError
                if self.is_rejecting and not is_patient:
                    raise NotLeaderError
                if self._running is None and next(iter(self._line)) is woken:
                    return
                woken.clear()
                await woken.wait()
        finally:
            del self._line[woken]
            self._wake_first()

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[None]:
        """Waits for the caller's turn, and starts no job within the context. That time does not make the node stuck."""
        await self.wait_turn(is_patient=True)
        place = asyncio.Event()
        self._line[place] = None
        self._line.move_to_end(place, last=False)
        try:
            yield
        finally:
            del self._line[place]
            self._wake_first()

    def begin[T](self, function: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        """Starts a job on the caller's turn, or if the thread is free. The future of a short job is already done."""
        assert self._running is None, "the caller has not waited for its turn"
        future: asyncio.Future[T] = self._loop.create_future()
        self._began, self._is_awaited = system.monotonic(), self._waited < PATIENCE
        if (outcome := self._hand_over((function, arguments))) is not None:
            self._count_wait(system.monotonic() - self._began)
            resolve(future, *outcome)
            return future
        self._running, self._is_awaited = future, False
        self._loop.call_soon(self._collect)  # The thread may have finished while it still seemed to be awaited.
        return future

    def _count_wait(self, seconds: float) -> None:
        if self._waited <= PATIENCE / 4 < self._waited + seconds:  # Waits in different turns must not add up.
            self._loop.call_soon(self._collect)
        self._waited += seconds

    def _hand_over(self, job: Job) -> Outcome | None:
        """Returns the outcome of a job, if the event loop waits for it and it finishes in time."""
        assert self._state_loop is not None, "the thread has not started"
        self._state_loop.submit(partial(self._work, job))
        try:
            return self._outcomes.get(timeout=PATIENCE if self._is_awaited else 0)
        except Empty:
            switch_interval.shorten(self)
            return None

    def _collect(self) -> None:
        self._waited = 0.0
        if self._running is not None and not self._outcomes.empty():
            resolve(self._running, *self._outcomes.get())
            switch_interval.restore(self)
            self.is_rejecting, self._began = False, system.monotonic()
            self._loop.call_soon(self._end_turn)  # After the caller has resumed.

    def _end_turn(self) -> None:
        self._running = None
        self._wake_first()

    def _wake_first(self) -> None:
        if self._line and self._running is None:
            next(iter(self._line)).set()

    def _wake_all(self) -> None:
        for woken in self._line:
            woken.set()

    # -- on the thread ------------------------------------------------------------------------------------------------

    def _work(self, job: Job) -> None:
        self._report(outcome_of(job))

    def _report(self, outcome: Outcome) -> None:
        self._outcomes.put(outcome)
        if not self._is_awaited:
            with suppress(RuntimeError):  # The node has stopped meanwhile, and its event loop is closed.
                self._loop.call_soon_threadsafe(self._collect)
