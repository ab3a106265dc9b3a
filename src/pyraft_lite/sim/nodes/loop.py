"""An event loop with virtual time, on which the processes of several machines run."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, ContextVar, copy_context
from heapq import heappush
from random import Random
from typing import Any

from pyraft_lite.runtime.threads.jobs import outcome_of, resolve

START = 1_700_000_000.0
"""The Unix time at which a simulation begins."""

THREAD_DELAY = 0.0003
"""Mean seconds until a function on another thread runs, and until its result is seen."""

BUSY_TURNS = 1000
"""So many turns of the event loop may take no time. Each further one takes BUSY_TURN."""

BUSY_TURN = 0.0001


class Process:
    """A program that runs on a simulated machine. All that it schedules carries it in its context.

    Attributes:
        host: The IP address of the machine.
        is_alive: False after its end: nothing of it runs any more.
        held: What waits while the process hangs; None if it runs.
        has_lost_power: Its machine told no peer that the process has ended.
        slowness: How much slower its disk is than usual.
        parts: The node's objects that the simulation reads, by name.
        applied: The entries that its state machine has applied.
        at_end: Close the files and sockets of the process, as the system does.
        remains: The callbacks and tasks of a crashed process. They are kept, since their destructors must not run.
    """

    def __init__(self, host: str) -> None:
        self.host = host
        self.is_alive = True
        self.held: deque[asyncio.Handle] | None = None
        self.has_lost_power = False
        self.slowness = 1
        self.parts: dict[str, Any] = {}
        self.applied: list[Any] = []
        self.at_end: list[Callable[[], object]] = []
        self.remains: list[object] = []
        self._context = copy_context()
        self._context.run(PROCESS.set, self)

    @property
    def context(self) -> Context:
        """A new context in which callbacks belong to this process."""
        return self._context.copy()

    def end(self) -> None:
        """Ends the process at once."""
        if self.is_alive:
            self.is_alive = False
            self.remains += self.held or ()
            self.held = None
            for release in self.at_end:
                release()

    def pause(self) -> None:
        """Lets the process hang, as SIGSTOP does."""
        if self.held is None:
            self.held = deque()

    def resume(self) -> None:
        """Lets the process continue with all that it has missed."""
        held, self.held = self.held, None
        for handle in held or ():
            handle._loop._ready.append(handle)  # type: ignore[attr-defined]


PROCESS: ContextVar[Process] = ContextVar("process")
"""The process that runs now. The system runs callbacks without one."""


class _InProcess:
    """A callback that runs only while its process does."""

    def _run(self) -> None:
        process = self._context.get(PROCESS)  # type: ignore[attr-defined]
        if process is None or (process.is_alive and process.held is None):
            super()._run()  # type: ignore[misc]
        else:
            (process.held if process.is_alive else process.remains).append(self)


class _Handle(_InProcess, asyncio.Handle): ...


class _Timer(_InProcess, asyncio.TimerHandle): ...


class SimulatedLoop(asyncio.BaseEventLoop):
    """Runs callbacks by a virtual clock.

    Attributes:
        now: Seconds since the beginning.
        work: The seconds that the current job of a state thread has taken so far; 0 outside of jobs.
        random: Determines everything that differs between runs.
        errors: Errors that nothing has handled, as asyncio reports them.
    """

    _ready: deque[asyncio.Handle]
    _scheduled: list[asyncio.TimerHandle]

    def __init__(self, random: Random) -> None:
        super().__init__()
        self.now = self.work = 0.0
        self.random = random
        self.errors: list[dict[str, Any]] = []
        self._clock_resolution = 1e-9
        self._busy_turns = 0
        self._selector = self

    @property
    def outside(self) -> Context:
        """A new context without a process, for callbacks of the simulated system."""
        return Context()

    def time(self) -> float:
        return self.now

    def monotonic(self) -> float:
        return self.now + self.work

    def unix_time(self) -> float:
        return START + self.now

    def select(self, timeout: float | None) -> Sequence[Any]:
        """Never waits: the time jumps to the next timer. It also passes while a task is busy without an end."""
        if timeout is None:
            raise RuntimeError("nothing is scheduled: all tasks wait for each other")
        self._busy_turns = 0 if timeout > 0 else self._busy_turns + 1
        self.now += max(timeout, 0) if self._busy_turns < BUSY_TURNS else BUSY_TURN
        return ()

    def _process_events(self, events: Sequence[Any]) -> None: ...

    def _call_soon(self, callback: Any, args: Any, context: Context | None) -> asyncio.Handle:
        handle = _Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        timer = _Timer(when, callback, args, self, context)
        heappush(self._scheduled, timer)
        timer._scheduled = True  # type: ignore[attr-defined]
        return timer

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        return self._call_soon(callback, args, context)

    def run_in_executor(self, executor: object, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Runs a function later, as one step, and reports its result after that."""
        future = self.create_future()

        def run() -> None:
            outcome = outcome_of((func, args))
            self.call_later(self.delay(THREAD_DELAY), resolve, future, *outcome)

        self.call_later(self.delay(THREAD_DELAY), run)
        return future

    def delay(self, mean: float) -> float:
        """Returns a random duration."""
        return self.random.expovariate(1 / mean)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.errors.append(context)
