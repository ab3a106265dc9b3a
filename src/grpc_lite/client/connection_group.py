"""Connections that are closed together."""

import asyncio

from grpc_lite.client.connection import GrpcConnection
from grpc_lite.tls import Tls


class ConnectionGroup:
    """Opens connections, and tracks each of them until it has closed.

    Attributes:
        open: The connections that have not closed yet.
        losses: How many connections have closed after they were established.
    """

    def __init__(self, tls: Tls | None) -> None:
        self.open: dict[GrpcConnection, None] = {}
        self.losses = 0
        self._tls = tls

    def connect(self, address: str, endpoint: str = "") -> GrpcConnection:
        """Returns a new connection; the arguments are those of :class:`GrpcConnection`."""
        connection = GrpcConnection(address, self._tls, endpoint)
        self.open[connection] = None
        connection.closed.add_done_callback(lambda _: self._forget(connection))
        return connection

    async def close(self) -> None:
        """Closes all connections at once, which fails their calls."""
        for connection in self.open:
            connection.disconnect()
        await asyncio.gather(*(connection.closed for connection in self.open))

    def _forget(self, connection: GrpcConnection) -> None:
        del self.open[connection]
        self.losses += connection.is_connected
