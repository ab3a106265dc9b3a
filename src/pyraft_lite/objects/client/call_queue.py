"""Hands coroutines of blocking threads to an event loop, more cheaply than ``run_coroutine_threadsafe``."""

import asyncio
import threading
from collections import deque
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from contextlib import suppress
from contextvars import copy_context
from typing import Any


class _Call:
    """A coroutine, in the context of the thread that waits for it."""

    task: asyncio.Task[Any] | None = None

    def __init__(self, work: Coroutine[Any, Any, Any]) -> None:
        self.work, self.context, self.finished = work, copy_context(), threading.Lock()
        self.finished.acquire()

    def finish(self, _: object = None) -> None:
        self.finished.release()


class CallQueue:
    """Calls that arrive together share one wake-up of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[_Call] = deque()
        self._is_woken = False

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Runs a coroutine on the event loop, and returns its result. Raises CancelledError if the loop stops first."""
        call = _Call(work)
        try:
            self._calls.append(call)
            if not self._is_woken or self.loop.is_closed():
                self._is_woken = True
                self.loop.call_soon_threadsafe(self._start_calls)
            call.finished.acquire()
        except BaseException:  # Ctrl-C, perhaps before the wake-up that other threads rely on.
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
