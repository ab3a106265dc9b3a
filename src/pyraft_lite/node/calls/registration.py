"""Checks the arguments of ``Node.add_service`` against the methods that generated code has registered.

Those arguments name services and methods in strings, and a typo would silently disable a protection such as
``unrepeatable``. A mistake of that kind raises an error. A mistake with which the service still works, or which may be
deliberate, only logs a warning.
"""

import inspect
import logging
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

import grpc

from grpc_lite.server.handlers import CallDetails, behaviour_of, find_handler
from grpc_lite.server.interceptors import ServerInterceptor
from grpc_lite.server.interface import GenericHandler, MethodHandler

logger = logging.getLogger("node")

_HEALTH = "grpc.health.v1.Health"
_HEALTH_HIDDEN = "clients, which find the leader by health checks, may find none: remove it"


class Registration:
    """Collects the handlers of one servicer, in place of a server.

    Attributes:
        handlers: The handlers, in order.
        services: The names under which they serve. A custom generic handler does not tell its names.
    """

    def __init__(self) -> None:
        self.handlers: list[GenericHandler] = []
        self.services: list[str] = []

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Sequence[GenericHandler]) -> None:
        for each in generic_rpc_handlers:
            self.handlers.append(each)
            if isinstance(each, grpc.ServiceRpcHandler) and each.service_name() not in self.services:
                self.services.append(each.service_name())

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, MethodHandler]) -> None:
        self.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service_name, dict(method_handlers))])
        for name, handler in method_handlers.items():
            if _seems_synchronous(behaviour_of(handler)):
                text = "%s/%s is a plain function, so its calls fail unless it returns a coroutine: use async def"
                logger.warning(text, service_name, name)

    def names(self, given: Sequence[str]) -> list[str]:
        """Returns the given names of the service. If clients call none of them, adds the names that they do call."""
        if not self.services or not set(given).isdisjoint(self.services):
            return list(given)
        text = "add_service got the name %s, but the servicer is registered as %s: pass the name with its package"
        logger.warning(text, given[0], ", ".join(self.services))
        return [*given, *self.services]

    def warn_of_replacing(self, built_in: Collection[str]) -> None:
        """Warns if the servicer takes the place of one of the node's own services. That may be deliberate."""
        for name in self.services:
            if name in built_in:
                consequence = _HEALTH_HIDDEN if name == _HEALTH else "calls no longer reach the node's implementation"
                logger.warning("the application replaces the built-in service %s, so %s", name, consequence)

    def check_methods(self, keyword: str, methods: Iterable[str], *, is_fatal: bool) -> None:
        """Reports the names in an argument that are not methods, with a ValueError or a warning."""
        # A custom generic handler does not tell its service, so a name that is not found may still be valid.
        if not all(isinstance(each, grpc.ServiceRpcHandler) for each in self.handlers):
            return
        for method in methods:
            if any(find_handler(self.handlers, CallDetails(f"/{each}/{method}", ())) for each in self.services):
                continue
            text = (
                f"{keyword} lists {method!r}, which is not a method of {', '.join(self.services)}: "
                "want the name of an rpc as the .proto file spells it, without the service"
            )
            if is_fatal:
                raise ValueError(text)
            logger.warning("%s", text)


def as_names(names: Collection[str] | None) -> Collection[str]:
    """Returns an argument as a collection of names.

    A string is split at commas and spaces. It is usually ``("Put")`` without the tuple's comma, and iterating over it
    would give its letters.
    """
    if isinstance(names, str):
        return re.findall(r"[^\s,]+", names)
    if isinstance(names, Collection):
        return names
    return tuple(names or ())


def checked_interceptors(interceptors: Iterable[ServerInterceptor] | None) -> tuple[ServerInterceptor, ...]:
    """Returns the interceptors as a tuple, or raises TypeError."""
    if interceptors is None:
        return ()
    if not isinstance(interceptors, Iterable):
        raise TypeError(f"interceptors is {interceptors!r}: want a list of grpc.aio.ServerInterceptor instances")
    checked = tuple(interceptors)
    for each in checked:
        if not isinstance(each, grpc.aio.ServerInterceptor):
            raise TypeError(f"interceptors lists {each!r}: want an instance of grpc.aio.ServerInterceptor")
    return checked


def check_stub(service: str, forward: object) -> None:
    """Raises TypeError unless the argument ``forward`` can take a channel."""
    try:
        with suppress(ValueError):  # A compiled class may have no signature.
            inspect.signature(forward, follow_wrapped=False).bind("channel")  # type: ignore[arg-type]
    except TypeError:
        stub = f"{service.rpartition('.')[2]}Stub"
        raise TypeError(f"forward is {forward!r:.80}: pass the generated stub class, as in forward={stub}") from None


def _seems_synchronous(method: object) -> bool:
    """Returns whether a method has no ``async def``, even below its decorators. Generated placeholders are exempt."""
    if not (inspect.ismethod(method) or inspect.isfunction(method)) or str(method.__module__).endswith("_pb2_grpc"):
        return False
    functions = method, inspect.unwrap(method)
    return not any(inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each) for each in functions)
