"""Finds the calls that a stub would forward to the wrong service.

A call is forwarded with the stub's method of the same name, and those names do not include the service. If one
``add_service`` registers both ``Users`` and ``Orders``, the stub's ``Delete`` fits at most one of them, and the leader
would delete a user instead of an order. Calls of the other service take a *detour*: they bypass the stub, and keep the
path that the client has called.

A stub does not reveal its paths, so this module creates it once more, on a channel that records them.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

from grpc_lite.client.channel import Channel
from grpc_lite.server.handlers import Behaviour, CallDetails, behaviour_of, find_handler
from grpc_lite.server.interface import GenericHandler

Decode = Callable[[bytes], Any]

logger = logging.getLogger("node")


class Detour(NamedTuple):
    """Says that the calls of a path bypass the stub.

    Attributes:
        decode: Parses a response for the follower's interceptors. None if the stub does not know the response's type.
    """

    decode: Decode | None


class Detours:
    """Compares the paths of a stub with the services of one ``add_service``.

    Args:
        names: The services that the stub is meant for, including their aliases.
        handlers: The handlers of all services that the ``add_service`` has registered.
    """

    def __init__(self, names: Collection[str], handlers: Sequence[GenericHandler]) -> None:
        self._names = names
        self._handlers = handlers

    def find(self, stub: Callable[[Any], Any], address: str, path: str) -> Detour | None:
        """Returns the detour for a path, or None if the stub may forward its calls. Does not connect to ``address``."""
        channel = _RecordingChannel(address)
        stub(channel)
        name = path.rpartition("/")[2]
        targets = [each for each in channel.decoders if each.endswith(f"/{name}")]
        if targets == [path]:
            return None
        # The stub covers several services with this method name, and it is unknown which one its attribute calls.
        if path in targets:
            return Detour(channel.decoders[path])
        # The stub does not call this path. If the path belongs to the service that the stub is meant for, it is still
        # trusted, unless it would reach a different service of this same registration.
        may_reach_other_service = any(self._method_at(each) for each in targets if not self._has_given_name(each))
        if self._has_given_name(path) and not may_reach_other_service:
            if targets and not any(map(self._has_given_name, targets)):
                logger.warning("forwarding %s to %s, a different service: check the stub in forward=", path, targets[0])
            return None
        # If the same method serves one of the stub's paths, as under an alias, that path's decoder fits.
        for target in targets:
            if (method := self._method_at(target)) and method == self._method_at(path):
                return Detour(channel.decoders[target])
        return Detour(None)

    def _has_given_name(self, path: str) -> bool:
        return path[1:].rpartition("/")[0] in self._names

    def _method_at(self, path: str) -> Behaviour | None:
        handler = find_handler(self._handlers, CallDetails(path, ()))
        return None if handler is None else behaviour_of(handler)


class _RecordingChannel(Channel):
    """Collects the paths for which a stub creates methods."""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.decoders: dict[str, Decode] = {}

    def unary_unary(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes] | None = bytes,
        response_deserializer: Decode | None = bytes,
        _registered_method: bool = False,
    ) -> Callable[..., Any]:
        self.decoders[method] = response_deserializer or bytes
        return super().unary_unary(method)

    unary_stream = stream_unary = stream_stream = unary_unary
