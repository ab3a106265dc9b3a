"""Connections to replicated objects, for coroutines and for ordinary code."""

import asyncio
from collections.abc import Callable
from threading import Lock
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from pyraft_lite.objects.client.proxy import make_proxy
from pyraft_lite.objects.client.threads import AwaitedCalls, BlockingCalls, Client, LoopThread

S = TypeVar("S")

_shared = LoopThread()
"""Runs the clients of all ordinary code in this process."""


class Connection(Generic[S]):
    """A connection to an object, open within its context or after :meth:`open`.

    After ``async with``, commands and queries of the object are coroutines. After ``with``, they are ordinary calls,
    which any thread may make, and a forked process, too.

    Args:
        kind: The class of the object.
        client: Returns what makes the calls.
        thread: Runs the client. By default, it runs on the event loop that enters the context, if there is one.
        async_client: Replaces ``client`` for ``async with``.
    """

    def __init__(
        self,
        kind: type[S],
        client: Callable[[], Client],
        thread: LoopThread | None = None,
        async_client: Callable[[], Client] | None = None,
    ) -> None:
        self._kind = kind
        self._new_client = client
        self._new_async_client = async_client or client
        self._thread = thread
        self._is_open = Lock()

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            text = "belongs to the object, which `with` and `async with` return when they open the connection"
            raise AttributeError(f"{name} {text}", name=name, obj=self)

    async def __aenter__(self) -> S:
        if asyncio._get_running_loop() is None:
            raise RuntimeError("`async with` needs asyncio: in trio, use `with`, and call the object from threads")
        self._open(self._new_async_client)
        try:
            await self._wait(self._client.__aenter__())
        except BaseException:
            await self._end()
            raise
        return self._object(AwaitedCalls(self._client, self._thread) if self._thread else self._client)

    async def __aexit__(self, *reason: Any) -> None:
        try:
            await self._wait(self._client.__aexit__(*reason))
        finally:
            await self._end()

    def __enter__(self) -> type[S]:  # So type checkers know that calls return no coroutines. It is an object.
        self._open(self._new_client)
        thread = self._thread or _shared
        try:
            thread.run(self._client.__aenter__())
        except BaseException:
            self._stop()
            raise
        self._calls = BlockingCalls(self._client, thread)
        return self._object(self._calls)  # type: ignore[return-value]

    def __exit__(self, *reason: Any) -> None:
        self._calls.disconnected.set_result(None)
        try:
            (self._thread or _shared).run(self._client.__aexit__(*reason))
        finally:
            self._stop()

    def open(self) -> type[S]:
        """Returns the object for modules that have no context to enter. Commands and queries are ordinary calls.

        Each process connects with its first call, and stays connected until it ends.

        Raises:
            TypeError: This is a node, which needs a context to stop.
        """
        if self._thread is not None:
            raise TypeError("a node needs a context: use with")
        return self._object(BlockingCalls(self._new_client(), _shared))  # type: ignore[return-value]

    async def ready(self, timeout: float) -> None:
        """Returns when there is a leader.

        Raises:
            TimeoutError: There was none in time.
        """
        await self._wait(self._client.ready(timeout))

    def wait_ready(self, timeout: float) -> None:
        """The same as :meth:`ready`, for ordinary code."""
        (self._thread or _shared).run(self._client.ready(timeout))

    async def _wait(self, work: Any) -> Any:
        return await (self._thread.wait(work) if self._thread else work)

    def _open(self, new_client: Callable[[], Client]) -> None:
        if not self._is_open.acquire(blocking=False):
            raise RuntimeError("this connection is already open: share its object, or make another connection")
        try:
            self._client = new_client()
        except BaseException:
            self._is_open.release()
            raise

    async def _end(self) -> None:
        try:
            if self._thread is not None:
                await self._thread.aclose()
        finally:
            self._is_open.release()

    def _stop(self) -> None:
        if self._thread is not None:
            self._thread.stop()
        self._is_open.release()

    def _object(self, client: Any) -> S:
        return cast(S, make_proxy(self._kind, client))


class InMemory(Connection[S]):
    """The connection to an object in this process, whose fields a test can read and set."""

    @property
    def state(self) -> S:
        """The object that has the fields, once the context was entered."""
        return cast(S, cast(Any, self._client).state)
