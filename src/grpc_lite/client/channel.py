"""A channel: calls to one server, over one connection at a time, which is replaced when it is lost."""

import asyncio
from typing import Self

import grpc

from grpc_lite.client.connection import GrpcConnection, StubChannel
from grpc_lite.client.connection_group import ConnectionGroup
from grpc_lite.status import CallError
from grpc_lite.tls import Tls

_PAUSE = 0.2
"""Seconds between the attempts of :meth:`Channel.until_lost` to connect."""


class Channel(StubChannel):
    """Calls one server. The first call connects; so does the first call after a connection was lost.
    Calls fail at once if the server cannot be reached.

    Args:
        address: The server, ``host:port``.
        tls: Encrypts the connections.
    """

    def __init__(self, address: str, tls: Tls | None = None) -> None:
        self._address = address
        self._current: GrpcConnection | None = None
        self._connections = ConnectionGroup(tls)
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def connection(self) -> GrpcConnection:
        if self._closed:
            raise CallError(grpc.StatusCode.UNAVAILABLE, "the channel is closed")
        if self._current is None or not self._current.accepts_calls:
            if self._current is not None:
                self._current.retire()
            self._current = self._connections.connect(self._address)
        return self._current

    async def until_lost(self) -> None:
        """Tries to connect until it succeeds. Returns when the connection is lost or the channel is closed."""
        losses = self._connections.losses
        while losses == self._connections.losses and not self._closed:
            connection = self.connection()
            await asyncio.wait([connection.closed])
            if not connection.is_connected:
                await asyncio.sleep(_PAUSE)

    async def close(self) -> None:
        """Closes the connections, which ends all calls. Later calls fail."""
        self._closed = True
        await self._connections.close()
