"""Forwards an administrator's calls to the member that their metadata names.

When ``raftadmin`` cannot reach a member, it calls a different node and names that member, which need not be the leader.
These calls use the ``Relay`` of an application's calls, but not their routing: they are never held, and never follow a
change of leader.
"""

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
        # The addresses by member id. Former members stay, because a leader that has removed itself still has the
        # outcome of that operation, which the administrator asks for next.
        self._addresses: dict[str, str] = {}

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
        # The server has authorized the sender. If that is a forwarding node, the original caller must be an
        # administrator too. A sender that forges the origin gains nothing, since this check only rejects.
        if origin is not None and self._security.is_required and admins and admins.isdisjoint(origin.split(",")):
            raise CallError(grpc.StatusCode.PERMISSION_DENIED, f"{origin[:100]!r} is not in --tls_admin_names")
        wanted = dict(context.invocation_metadata() or ()).get(FORWARD_TO)
        if not isinstance(wanted, bytes) or (member := wanted.decode(errors="replace")) == self._raft.id:
            return None
        self._addresses |= {each.id: each.address for each in self._raft.configuration}
        if origin is not None or member not in self._addresses:
            raise CallError(grpc.StatusCode.UNAVAILABLE, f"{self._raft.id} cannot forward {name} to {member[:100]!r}")
        return self._addresses[member]
