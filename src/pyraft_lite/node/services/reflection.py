"""Server reflection, so that tools such as grpcurl can ask a node what it serves."""

from collections.abc import Iterable
from typing import Any

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import Descriptor
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from grpc_lite.server.interface import HandlerRegistry
from pyraft_lite.pb.pools import PRIVATE

REFLECTION = reflection.SERVICE_NAME


def add_reflection(engine: HandlerRegistry, services: Iterable[str]) -> None:
    """Lets a server list itself and those of ``services`` that it can describe: tools fail at one without a .proto."""
    names = [*filter(_has_descriptor, services), REFLECTION]
    servicer = reflection.aio.ReflectionServicer(names, _BothPools())  # type: ignore[attr-defined]
    reflection_pb2_grpc.add_ServerReflectionServicer_to_server(servicer, engine)


def _has_descriptor(service: str) -> bool:
    try:
        _find("FindServiceByName", service)
    except KeyError:
        return False
    return True


def _find(method: str, name: str) -> Any:
    """Looks a name up in the application's pool, and then in the library's; raises KeyError if neither has it."""
    try:
        return getattr(descriptor_pool.Default(), method)(name)
    except KeyError:
        return getattr(PRIVATE, method)(name)


class _BothPools:
    """The methods of a descriptor pool that reflection calls."""

    def FindFileByName(self, name: str) -> Any:
        return _find("FindFileByName", name)

    def FindFileContainingSymbol(self, name: str) -> Any:
        try:
            return PRIVATE.FindServiceByName(name).file  # The node serves its own version, not an application's copy.
        except KeyError:
            return _find("FindFileContainingSymbol", name)

    def FindMessageTypeByName(self, name: str) -> Any:
        return _find("FindMessageTypeByName", name)

    def FindExtensionByNumber(self, message: Descriptor, number: int) -> Any:
        return message.file.pool.FindExtensionByNumber(message, number)

    def FindAllExtensions(self, message: Descriptor) -> Any:
        return message.file.pool.FindAllExtensions(message)
