"""Hands coroutines of blocking threads to an event loop, more cheaply than ``run_coroutine_threadsafe``."""

import asyncio
import threading
from collections import deque
from collections.abc import Coroutine, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from grpc_lite.signal_handlers import is_from_signal_handler


class _Call:
    """A coroutine, in the context of the thread that waits for it."""

    task: asyncio.Task[Any] | None = None

    def __init__(self, work: Coroutine[Any, Any, Any]) -> None:
        self.work = work
        self.context = copy_context()
        self.finished = threading.Lock()
        self.finished.acquire()

    def finish(self, _: object = None) -> None:
        try:
            self.finished.release()
        except RuntimeError as error:  # Both the task and a stop may wake the thread.
            if is_from_signal_handler(error):
                raise


class Stop:
    """A flag that cancels blocking calls. Any thread may set it.

    A ``Future`` or an ``Event`` has a mutex, which stays locked if a signal handler raises at the wrong moment.
    """

    def __init__(self) -> None:
        self.calls: dict[_Call, None] = {}
        self._flag = threading.Lock()  # An atomic test-and-set, for which no thread waits.

    @property
    def is_set(self) -> bool:
        return self._flag.locked()

    def set(self) -> bool:
        """Wakes the waiting threads. Returns False if the flag was already set."""
        is_first = self._flag.acquire(blocking=False)
        for call in [*self.calls]:
            call.finish()
        return is_first


def _wait_unless_stopped(call: _Call, stops: Sequence[Stop]) -> None:
    try:
        for stop in stops:
            stop.calls[call] = None
        if not any(stop.is_set for stop in stops):
            call.finished.acquire()
    finally:
        for stop in stops:
            stop.calls.pop(call, None)
    if any(stop.is_set for stop in stops):
        raise CancelledError


class CallQueue:
    """Calls that arrive together share one wake-up of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[_Call] = deque()
        self._is_woken = False

    def run(self, work: Coroutine[Any, Any, Any], stops: Sequence[Stop] = ()) -> Any:
        """Runs a coroutine on the event loop, and returns its result.

        Raises:
            CancelledError: The loop has stopped first, or one of ``stops`` is set.
        """
        call = _Call(work)
        try:
            self._calls.append(call)
            if not self._is_woken or self.loop.is_closed():
                self._is_woken = True
                self.loop.call_soon_threadsafe(self._start_calls)
            if stops:
                _wait_unless_stopped(call, stops)
            else:
                call.finished.acquire()
        except BaseException:  # A stop or Ctrl-C, perhaps before the wake-up that other threads rely on.
            with suppress(RuntimeError):  # The event loop is closed.
                self.loop.call_soon_threadsafe(self._cancel, call)
            raise
        if call.task is None or call.task.cancelled():
            raise CancelledError
        return call.task.result()

    def close(self) -> None:
        """Releases the threads whose calls have not started. The event loop must be closed."""
        while self._calls:
            call = self._calls.popleft()
            call.work.close()
            call.finish()

    def _start_calls(self) -> None:
        self._is_woken = False
        while self._calls:
            call = self._calls.popleft()
            call.task = self.loop.create_task(call.work, context=call.context)
            call.task.add_done_callback(call.finish)

    def _cancel(self, call: _Call) -> None:
        self._start_calls()
        if call.task is not None:
            call.task.cancel()
