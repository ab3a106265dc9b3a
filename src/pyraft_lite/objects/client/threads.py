"""Calls of a client whose event loop runs on another thread."""

import asyncio
import os
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from typing import Any, Protocol, Self, TypeVar
from weakref import WeakSet

from pyraft_lite.objects.methods import Method

with suppress(RuntimeError):  # A node needs this module, which cannot be imported after the main thread has exited.
    from concurrent.futures import ThreadPoolExecutor

T = TypeVar("T")


class Client(Protocol):
    """Calls a replicated object, within its context.

    Attributes:
        nodes: The addresses of the nodes.
    """

    nodes: str

    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *reason: Any) -> None: ...
    async def ready(self, timeout: float) -> None: ...
    async def call(self, method: Method, arguments: bytes) -> Any: ...
    def watch(self, method: Method, arguments: bytes) -> AsyncGenerator[Any, None]: ...


class LoopThread:
    """An event loop on a thread of its own. A forked process gets a new one with its first call."""

    def __init__(self, default_executor: "Callable[[], ThreadPoolExecutor] | None" = None) -> None:
        self._default_executor = default_executor
        self.forget()
        _all.add(self)

    def forget(self) -> None:
        """Forgets the thread, which a forked process lacks."""
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    def submit(self, work: Coroutine[Any, Any, T]) -> "Future[T]":
        """Runs a coroutine on the event loop. Any thread may call this."""
        with self._lock:
            loop, is_new = self._loop or asyncio.new_event_loop(), self._loop is None
            if is_new:
                if self._default_executor is not None:
                    loop.set_default_executor(self._default_executor())
                self._exited: Future[None] = Future()
                self._thread = threading.Thread(target=_run, args=(loop, self._exited), name="raft-object", daemon=True)
                self._loop = loop
        if is_new:  # Without the lock: gevent lets others run meanwhile.
            try:
                self._thread.start()
            except RuntimeError:  # There are too many threads. The next call tries again.
                self._loop = None
                work.close()
                loop.close()
                raise
        return asyncio.run_coroutine_threadsafe(work, loop)

    async def wait(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine for another event loop, and waits for its result there."""
        return await asyncio.wrap_future(self.submit(work))

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine, and waits for its result."""
        if self._loop is not None and threading.current_thread() is self._thread:
            work.close()
            raise RuntimeError("this call would wait for itself: it runs on the event loop that has to send it")
        future = self.submit(work)
        try:
            return future.result()
        finally:
            future.cancel()  # After Ctrl-C.

    def stop(self) -> None:
        """Stops the thread, and waits for it."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop = None

    async def aclose(self) -> None:
        """The same as :meth:`stop`, for another event loop. It needs no executor, which rejects calls at exit."""
        if self._loop is not None:
            loop, thread, self._loop = self._loop, self._thread, None
            loop.call_soon_threadsafe(loop.stop)
            await asyncio.shield(asyncio.wrap_future(self._exited))
            thread.join()


_all: "WeakSet[LoopThread]" = WeakSet()


def _forget_all() -> None:
    for thread in _all:
        thread.forget()


os.register_at_fork(after_in_child=_forget_all)


def _run(loop: asyncio.AbstractEventLoop, exited: "Future[None]") -> None:
    try:
        # The runner cancels the tasks that are left. Then it joins the idle executor on a thread, which may not start.
        with suppress(RuntimeError), asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.get_loop().run_forever()
    finally:
        exited.set_result(None)


class BlockingCalls:
    """Makes the calls of a client on a thread, and waits for their ends."""

    def __init__(self, client: Client, thread: LoopThread) -> None:
        self.nodes = client.nodes
        self._client = client
        self._thread = thread

    def for_coroutines(self, connected: T) -> tuple[T, LoopThread]:
        """Returns the same object for coroutines on a thread, and this thread."""
        twin = copy(connected)
        twin.__dict__["_client"] = self._client
        return twin, self._thread

    def call(self, method: Method, arguments: bytes) -> Any:
        return self._thread.run(self._client.call(method, arguments))

    def watch(self, method: Method, arguments: bytes) -> Iterator[Any]:
        while True:  # A forked process starts a watch of its own: the tasks of this one run only in the parent.
            process, results = os.getpid(), self._client.watch(method, arguments)
            try:
                while os.getpid() == process:
                    yield self._thread.run(_next(results))
            finally:
                if os.getpid() == process and not sys.is_finalizing():  # Otherwise its thread is gone.
                    self._thread.run(_close(results))


class AwaitedCalls:
    """Makes the calls of a client on a thread, for another event loop."""

    def __init__(self, client: Client, thread: LoopThread) -> None:
        self.nodes = client.nodes
        self._client = client
        self._thread = thread

    async def call(self, method: Method, arguments: bytes) -> Any:
        return await self._thread.wait(self._client.call(method, arguments))

    async def watch(self, method: Method, arguments: bytes) -> AsyncGenerator[Any, None]:
        results = self._client.watch(method, arguments)
        try:
            while True:
                yield await self._thread.wait(_next(results))
        finally:
            await self._thread.wait(_close(results))


async def _next(results: AsyncGenerator[T, None]) -> T:
    async for result in results:
        return result
    raise RuntimeError("the connection is closed")


async def _close(results: Any) -> None:
    while results.ag_running:  # noqa: ASYNC110  # Its caller has given up, and it will notice in a moment.
        await asyncio.sleep(0)
    await results.aclose()
