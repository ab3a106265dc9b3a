"""Server reflection, so that tools such as grpcurl can ask a node what it serves."""

from collections.abc import Iterable

from google.protobuf import descriptor_pool
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from grpc_lite.server.interface import HandlerRegistry


def add_reflection(engine: HandlerRegistry, services: Iterable[str]) -> None:
    """Lets a server list itself and those of ``services`` that it can describe: tools fail at one without a .proto."""
    names = [*filter(_has_descriptor, services), reflection.SERVICE_NAME]
    servicer = reflection.aio.ReflectionServicer(names)  # type: ignore[attr-defined]
    reflection_pb2_grpc.add_ServerReflectionServicer_to_server(servicer, engine)


def _has_descriptor(service: str) -> bool:
    try:
        descriptor_pool.Default().FindServiceByName(service)
    except KeyError:
        return False
    return True
