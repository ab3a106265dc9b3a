"""Chooses between the two servers."""

from grpc_lite.addresses import ListenError
from grpc_lite.server.grpcio import GrpcioServer
from grpc_lite.server.interface import GrpcServer
from grpc_lite.server.server import AsyncioServer
from grpc_lite.tls import Tls

ENGINES = ("asyncio", "grpcio")
"""The names of the servers, the default first; ``docs/reference/grpcio.md`` compares them."""


def new_server(
    engine: str = ENGINES[0], grace: float = 0, tls: Tls | None = None, *, plaintext: bool = True
) -> GrpcServer:
    """Returns a server that has not started; called on the event loop that it will run on.

    Args:
        engine: One of :data:`ENGINES`.
        grace: Seconds that calls in flight have to end when the server stops.
        tls: Accept connections with TLS.
        plaintext: Accept connections without TLS.

    Raises:
        ListenError: The engine does not support TLS.
    """
    if engine == "grpcio":
        if tls is not None:
            raise ListenError("the gRPC engine grpcio does not support TLS: use asyncio")
        return GrpcioServer(grace)
    return AsyncioServer(grace, tls, plaintext=plaintext)
