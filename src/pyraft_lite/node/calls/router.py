"""Forwards an administrator's calls to the member that their metadata names."""

from collections.abc import Callable
from typing import Any

import grpc

from grpc_lite.server.interface import CallContext, MethodHandler
from grpc_lite.status import CallError
from pyraft_lite.clients.targets import FORWARD_TO
from pyraft_lite.node.calls.forwarder import Forwarder
from pyraft_lite.node.calls.interceptor import Interceptor
from pyraft_lite.node.calls.origin import has_peer_name, identify, origin_of
from pyraft_lite.node.calls.relay import Answer, Phase, Relay, Responses
from pyraft_lite.node.calls.routing import Stage
from pyraft_lite.program.security import Security
from pyraft_lite.runtime import Raft


class Router(Interceptor):
    """Forwards a call at most once, and only on request. Both nodes authorize the original caller."""

    def __init__(self, raft: Raft, security: Security, stub: Callable[[Any], Any]) -> None:
        super().__init__(raft, security)
        self._forwarder = _MemberForwarder(raft, security, stub)
        self._managed = None  # Administrators do not wait for migrations.


class _MemberForwarder(Forwarder):
    def __init__(self, raft: Raft, security: Security, stub: Callable[[Any], Any]) -> None:
        super().__init__(raft, security, stub)
        self._addresses: dict[str, str] = {}  # Keeps former members: a removed leader has the outcome of its removal.

    async def serve(
        self, name: str, path: str, handler: MethodHandler, answer: Answer, request: Any, context: CallContext
    ) -> Any:
        if has_peer_name(context, self._security):
            context = identify(context, self._security)
        return await Relay(context, handler, request, needs_leader=True).run(answer, self._log, name)

    async def forward(
        self, name: str, relay: Relay, context: CallContext, stage: Stage, *, may_have_led: bool = False
    ) -> Responses | None:
        address = self._requested_address(name, relay) if relay.phase is Phase.UNDECIDED else None
        if address is None or (method := self.stubs.method(address, name)) is None:
            return None
        return relay.forward(self._destination(address), method, context)

    def _requested_address(self, name: str, context: CallContext) -> str | None:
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
        return self._addresses[member]
