"""Forwards an administrator's calls to the member that their metadata names."""

from collections.abc import Callable
from typing import Any

import grpc

from grpc_lite.server.interface import CallContext
from grpc_lite.status import CallError
from pyraft_lite.clients.targets import FORWARD_TO
from pyraft_lite.node.services.interceptor import Interceptor
from pyraft_lite.node.services.origin import origin_of
from pyraft_lite.program.security import Security
from pyraft_lite.runtime import Raft


class Router(Interceptor):
    """Forwards a call at most once, and only on request. Both nodes authorize the original caller."""

    follows_leader = False

    def __init__(self, raft: Raft, security: Security, stub: Callable[[Any], Any]) -> None:
        super().__init__(raft, security, stub)
        self._addresses: dict[str, str] = {}  # Keeps former members: a removed leader has the outcome of its removal.

    def _route(self, name: str, context: CallContext) -> Callable[[Any], Any] | None:
        origin, admins = origin_of(context), self._security.callers("RaftAdmin")
        # The server has already authorized the sender, so a forged origin can only lose rights.
        if origin is not None and self._security.is_required and admins and admins.isdisjoint(origin.split(",")):
            raise CallError(grpc.StatusCode.PERMISSION_DENIED, f"{origin[:100]!r} is not in --tls_admin_names")
        wanted = dict(context.invocation_metadata() or ()).get(FORWARD_TO)
        if not isinstance(wanted, bytes) or (member := wanted.decode(errors="replace")) == self._raft.id:
            return None
        self._addresses |= {each.id: each.address for each in self._raft.configuration}
        if origin is not None or member not in self._addresses:
            raise CallError(grpc.StatusCode.UNAVAILABLE, f"{self._raft.id} cannot forward {name} to {member[:100]!r}")
        return self._method_at(self._addresses[member], name)
