"""Finds the calls that a stub would forward to the wrong service.

A stub's methods have no service in their names. If one ``add_service`` registers both ``Users`` and ``Orders``, then
the stub's ``Delete`` fits at most one of them. Calls of the other bypass the stub, and keep the client's path.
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
    """``decode`` parses a response for the follower's interceptors. It is None if the stub does not know the type."""

    decode: Decode | None


class Detours:
    """Knows the ``handlers`` of one ``add_service``, and the ``names`` that it was given, including the aliases."""

    def __init__(self, names: Collection[str], handlers: Sequence[GenericHandler]) -> None:
        self._names = names
        self._handlers = handlers

    def find(self, stub: Callable[[Any], Any], address: str, path: str) -> Detour | None:
        """Returns None if the stub may forward the calls of a path. Does not connect to ``address``."""
        channel = _RecordingChannel(address)
        stub(channel)
        name = path.rpartition("/")[2]
        targets = [each for each in channel.decoders if each.endswith(f"/{name}")]
        if targets == [path]:
            return None
        if path in targets:
            return Detour(channel.decoders[path])
        may_reach_other_service = any(self._method_at(each) for each in targets if not self._has_given_name(each))
        if self._has_given_name(path) and not may_reach_other_service:
            if targets and not any(map(self._has_given_name, targets)):
                logger.warning("forwarding %s to %s, a different service: check the stub in forward=", path, targets[0])
            return None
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
