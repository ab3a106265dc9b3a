"""Logs slow calls of the application, and interrupts those that use too much CPU time."""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from grpc_lite import system
from pyraft_lite.program.portable import thread_cpu_time
from pyraft_lite.runtime.slowness.frames import traceback_of

try:
    import ctypes  # Not lazily: an interruption may fall into a moment without a free file descriptor.
except Exception:  # Python can be built without it, lack its libffi, or be linked statically.
    _CAN_INTERRUPT = False
else:
    _CAN_INTERRUPT = True

SLOW_CALL = 1.0
"""Seconds after which a call is logged with its stack."""

logger = logging.getLogger("node")


class CallInterrupted(BaseException):
    """Raised inside a command or query that has used more CPU time than ``--max_command_time`` allows.

    Do not catch it: the call fails even if you do. The caller gets a :class:`~pyraft_lite.CommandError`.
    """


class Watchdog:
    """Watches calls that run one at a time. The calling thread takes no lock, which an interruption could leak.

    Args:
        may_interrupt: Says whether the current call may be interrupted once it has exceeded the limit.
        option: The name under which users set the limit.
        stack_of: Describes the stack of a thread for the log.

    Attributes:
        interrupted_stack: Where the last interrupted call was.
    """

    def __init__(
        self,
        may_interrupt: Callable[[], bool] = lambda: True,
        option: str = "--max_command_time",
        stack_of: Callable[[int], str] = traceback_of,
    ) -> None:
        self.interrupted_stack = ""
        self._stack_of = stack_of
        self._option = option
        self._may_interrupt = may_interrupt
        self._call: tuple[object, int] | None = None  # Its name and thread. Each call has a new tuple.
        self._interrupted: tuple[object, int] | None = None
        self._is_armed = False
        self._is_paused = False
        self._paused_time = 0.0  # CPU time of the current call that does not count toward its limit.

    @property
    def running(self) -> str:
        """The name of the current call; "" without one."""
        call = self._call
        if call is None:
            return ""
        return str(call[0])

    def run(self, name: object, function: Callable[..., Any], state: object, arguments: dict[str, Any]) -> Any:
        """Calls a method. Raises :class:`CallInterrupted` after an interruption, even if the method caught it."""
        call = (name, threading.get_ident())
        self._is_paused, self._paused_time = False, 0.0
        self._call = call
        try:
            try:
                return function(state, **arguments)
            finally:
                self._call = None
                if self._is_armed:
                    self._receive_pending()
        finally:  # A pending interruption may have cut the first wait short, while one more was on its way.
            if self._is_armed or self._interrupted is call:
                self._receive_pending()
            if self._interrupted is call:
                raise CallInterrupted

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Exempts the library's own work within a call from the limit. Use it on the thread of the call."""
        thread = threading.get_ident()
        started_at = thread_cpu_time(thread)
        self._is_paused = True
        try:
            yield
        finally:
            self._paused_time += thread_cpu_time(thread) - started_at
            self._is_paused = False

    def _receive_pending(self) -> None:
        while self._is_armed:
            time.sleep(0)
        time.sleep(0)  # The interpreter raises a pending exception after a call.

    @contextmanager
    def watching(self, limit: float) -> Iterator[None]:
        """Runs the watchdog's thread within the context. ``limit`` is the CPU time of a call, in seconds."""
        stop = threading.Event()
        thread = threading.Thread(target=self._watch, args=(limit, stop), name="watchdog", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def _watch(self, limit: float, stop: threading.Event) -> None:
        while not stop.wait(0.1):
            call = self._call
            if call is None:
                continue
            name, thread = str(call[0]), call[1]
            deadline = self._cpu_time(call) + limit
            slow_at = system.monotonic() + SLOW_CALL
            is_logged = False
            while not stop.wait(0.02) and self._call is call:
                is_overdue = not self._is_paused and self._cpu_time(call) > deadline + self._paused_time
                if not is_logged and (is_overdue or system.monotonic() > slow_at):
                    is_logged = True
                    stack = self._stack_of(thread)
                    logger.warning("%s is slow and delays other calls (%s=%gs):\n%s", name, self._option, limit, stack)
                if is_overdue and _CAN_INTERRUPT and self._may_interrupt():
                    if self._interrupted is not call:
                        self.interrupted_stack = self._stack_of(thread)
                    self._interrupt(call)

    def _cpu_time(self, call: tuple[object, int]) -> float:
        """Returns the CPU time of a call's thread; 0 after the call, since that thread may have exited."""
        with suppress(OSError):
            if self._call is call:
                return thread_cpu_time(call[1])
        return 0

    def _interrupt(self, call: tuple[object, int]) -> None:
        self._is_armed = True  # Before the test: a call that finishes after the test waits for the exception.
        if self._call is call:
            self._interrupted = call
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(call[1]), ctypes.py_object(CallInterrupted))
        self._is_armed = False
