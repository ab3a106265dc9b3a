"""Stops a clone: a node with the directory and the address of a member that still runs (R27).

No other node can tell the two apart. But only the original receives the requests to their address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyraft_lite.core.advice import SAVE_FIRST
from pyraft_lite.core.configuration import Server
from pyraft_lite.core.events import RpcFailed, RpcResponse
from pyraft_lite.core.messages import IntroduceRequest, IntroduceResponse, Peer

if TYPE_CHECKING:
    from pyraft_lite.core.raw_node import RawNode


class CloneCheck:
    """Asks who answers at the node's recorded address. Nothing waits for that, since a NAT may drop such a request.

    Attributes:
        rpc_id: That of the request in flight, or None.
    """

    def __init__(self, node: RawNode) -> None:
        self._node = node
        self._has_reached_itself = False
        self.rpc_id: int | None = None

    def ask(self) -> None:
        """Sends the request, unless one has ever arrived here."""
        node, me = self._node, self._node.me
        latest = node.configurations.latest
        member = latest.get(me.id) or latest.at_address(me.address)  # Its address may be an alias, or its id mistyped.
        if me.disk_id and member and not self._has_reached_itself and self.rpc_id is None:
            self.rpc_id = node.send(Server("", member.address), IntroduceRequest(me))

    def note(self, asker: Peer) -> None:
        self._has_reached_itself |= self._is_like_this_node(asker)

    def rpc_ended(self, event: RpcResponse | RpcFailed) -> None:
        self.rpc_id = None
        answer = event.response if isinstance(event, RpcResponse) else None
        if self._has_reached_itself or not isinstance(answer, IntroduceResponse):
            return
        if self._is_like_this_node(answer.sender):
            stop_as_copy(self._node, answer.sender.address)

    def _is_like_this_node(self, peer: Peer) -> bool:
        me = self._node.me
        return (peer.address, peer.disk_id) == (me.address, me.disk_id)


def stop_as_copy(node: RawNode, original: str) -> None:
    """Stops a node whose disk also answers at the address ``original``."""
    step = f"to add a node, start it with an empty directory and an id of its own; {SAVE_FIRST}"
    node.stop(f"this node's directory is a copy of that of {node.me.id}, which runs at {original}: {step}")
