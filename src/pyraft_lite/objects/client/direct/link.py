"""Keeps a blocking connection to the leader while calls are frequent, and lends it to one thread at a time."""

import asyncio
from contextlib import closing, suppress

from grpc_lite import system
from grpc_lite.client.blocking import BlockingConnection
from grpc_lite.client.connection import GrpcConnection
from grpc_lite.client.send_queue import has_poll
from grpc_lite.status import CallError
from pyraft_lite.clients.backoff import Backoff
from pyraft_lite.clients.leader_channel import LeaderChannel

IDLE_TIMEOUT = 2.0
"""Seconds without a call after which the connection closes."""

WARM_UP = 20
"""Calls without such a gap after which the connection opens. Fewer would not repay the handshake."""

CHECK_INTERVAL = 0.5
"""Seconds between two checks whether the connection is idle or has failed."""

CONNECT_TIMEOUT = 2.0

FIRST_BACKOFF, MAX_BACKOFF = 1.0, 60.0
"""Seconds until a failed connection to the same leader is replaced. A node with too many clients may have closed it."""

RELEASE_INTERVAL = 0.005
"""Seconds between two checks whether a thread still holds the connection."""

RELEASE_TIMEOUT = 0.25
"""Seconds for which a closing client waits for that thread."""


class Link:
    """The event loop opens and closes the connection, so no call ever waits for a handshake.

    Attributes:
        connection: Only the holder may use it, and must read this attribute after :meth:`acquire`.
    """

    def __init__(self, channel: LeaderChannel) -> None:
        self.connection: BlockingConnection | None = None
        self._channel = channel
        self._holder: dict[None, object] = {}  # Unlike a lock, it tells an interrupted thread whether it has acquired.
        self._calls = 0
        self._called_at = 0.0
        self._backoff = Backoff(FIRST_BACKOFF, MAX_BACKOFF)
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def note_call(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Counts a call, and returns whether there is a connection to the leader for it."""
        previous = self._called_at
        self._called_at = system.monotonic()
        connection = self.connection  # Read once, since a different thread may clear it.
        if connection is not None:
            return self._channel.is_serving(connection.primary)
        if self._called_at - previous < IDLE_TIMEOUT:
            self._calls += 1
        else:
            self._calls = 1
        if self._calls >= WARM_UP and has_poll():
            self._calls = 0
            try:
                loop.call_soon_threadsafe(self._start)
            except RuntimeError:
                if not loop.is_closed():  # A signal handler has raised it.
                    raise
        return False

    def acquire(self, holder: object) -> bool:
        """Returns whether ``holder`` has the connection, which it gets if it is free."""
        return self._holder.setdefault(None, holder) is holder  # An atomic test-and-set, so it must be one operation.

    def release(self, holder: object) -> bool:
        """Frees the connection, and disconnects if its call has failed. Returns False unless ``holder`` had it."""
        if self._holder.get(None) is not holder:
            return False
        connection = self.connection
        if connection is not None and not connection.accepts_calls:
            connection.abort()
            self.connection = None
        self._holder.clear()
        return True

    # -- on the event loop --------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the connection, which fails the calls in flight."""
        self._is_closed = True
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    def _start(self) -> None:
        if not self._is_closed and (self._task is None or self._task.done()):
            with suppress(CallError):  # There is no leader.
                self._task = asyncio.create_task(self._run(self._channel.connection()))

    async def _run(self, primary: GrpcConnection) -> None:
        with suppress(OSError):  # The calls stay on the event loop, which reports the faults of the network.
            async with asyncio.timeout(CONNECT_TIMEOUT):
                connection = await BlockingConnection.open(primary)
            with closing(connection):
                await self._lend(connection)
        if self._is_wanted(primary):
            await asyncio.wait([primary.retired], timeout=self._backoff.advance())
        if not self._is_wanted(primary):  # The wait may have changed that.
            self._backoff.reset()

    def _is_wanted(self, primary: GrpcConnection) -> bool:
        return self._channel.is_serving(primary) and system.monotonic() - self._called_at < IDLE_TIMEOUT

    async def _lend(self, connection: BlockingConnection) -> None:
        """Returns when the connection has failed or is no longer wanted, and its last call has finished."""
        self.connection = connection
        try:
            while self.connection is not None and self._is_wanted(connection.primary):
                await asyncio.wait([connection.primary.retired], timeout=CHECK_INTERVAL)
            await self._withdraw()
        except asyncio.CancelledError:
            connection.abort()
            with suppress(TimeoutError):  # The holder may be in a signal handler that closes the client.
                async with asyncio.timeout(RELEASE_TIMEOUT):
                    await self._withdraw()
            raise

    async def _withdraw(self) -> None:
        self.connection = None
        while self._holder:  # noqa: ASYNC110  # Otherwise each release would have to check for a waiter.
            await asyncio.sleep(RELEASE_INTERVAL)
