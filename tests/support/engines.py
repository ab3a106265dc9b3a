"""The engine that the tests' servers run on, where a test does not choose one itself: ``pytest --grpc-engine``."""

from grpc_lite.server.engines import ENGINES, new_server
from grpc_lite.server.interface import GrpcServer

chosen = ENGINES[0]


def chosen_engine() -> GrpcServer:
    """Returns a new engine, which cancels calls in flight when it stops."""
    return new_server(chosen)
