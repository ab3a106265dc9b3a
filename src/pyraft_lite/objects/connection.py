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
    """A connection to a replicated object, as returned by :meth:`.Replicated.connect` and :meth:`.Replicated.node`.

    Open it in one of three ways. Each returns a proxy that has the commands and queries of the class:

    - With ``async with``, commands and queries are coroutines.
    - With ``with``, they are blocking calls, which you can make from any thread and from forked processes.
    - With :meth:`open`, they are blocking calls too, and the connection lasts until the process exits.

    Entering a connection that is already open raises ``RuntimeError``. Share the proxy instead.
    """

    def __init__(
        self,
        kind: type[S],
        client: Callable[[], Client],
        thread: LoopThread | None = None,
        async_client: Callable[[], Client] | None = None,
    ) -> None:
        """Creates a closed connection. Applications get theirs from the class methods of ``Replicated``.

        Args:
            kind: The replicated class.
            client: Creates the client that makes the calls.
            thread: Runs the client. By default, it runs on the event loop that enters the context, if there is one.
            async_client: Replaces ``client`` for ``async with``.
        """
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
        """Returns a proxy without a ``with`` block, for use as a module-level variable.

        Each process connects on its first call and stays connected until it exits.

        Returns:
            A proxy whose commands and queries are blocking calls.

        Raises:
            TypeError: The connection comes from :meth:`.Replicated.node`. A node needs a ``with`` block to stop it.
        """
        if self._thread is not None:
            raise TypeError("a node needs a context: use with")
        return self._object(BlockingCalls(self._new_client(), _shared))  # type: ignore[return-value]

    async def ready(self, timeout: float) -> None:
        """Waits until the cluster has a leader. Call it inside the ``async with`` block.

        Args:
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: No leader was found in time.
            RuntimeError: The connection is closed, or its embedded node has stopped.
        """
        await self._wait(self._client.ready(timeout))

    def wait_ready(self, timeout: float) -> None:
        """Blocks until the cluster has a leader. Call it inside the ``with`` block.

        Args:
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: No leader was found in time.
            RuntimeError: The connection is closed, or its embedded node has stopped.
        """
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
    """The connection that :meth:`.Replicated.in_memory` returns. It also gives tests direct access to the state."""

    @property
    def state(self) -> S:
        """The instance that holds the fields, which a test can read and set.

        Each ``with`` block creates a new instance, which remains available after the block.
        """
        return cast(S, cast(Any, self._client).state)
