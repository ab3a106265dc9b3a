"""Passes each effect of the core to the part of the node that carries it out."""

import asyncio
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from pyraft_lite.core import RawNode, State, effects
from pyraft_lite.core.entry import Position
from pyraft_lite.core.milestones import thin_out_snapshots
from pyraft_lite.runtime.calls.drain import Drain
from pyraft_lite.runtime.calls.operations import notify
from pyraft_lite.runtime.calls.proposals import Proposals
from pyraft_lite.runtime.effects.peer_requests import PeerRequests
from pyraft_lite.runtime.effects.snapshots import Snapshots
from pyraft_lite.runtime.effects.writer import Writer
from pyraft_lite.runtime.interfaces.transport import Respond
from pyraft_lite.runtime.machine.fsm_runner import FsmRunner
from pyraft_lite.runtime.reports.node_log import NodeLog
from pyraft_lite.runtime.slowness.step_downs import StepDowns


@dataclass(eq=False, slots=True)
class IncomingRpc:
    """The core's token for a request of a peer. ``chunks`` is the content of a snapshot."""

    respond: Respond
    chunks: AsyncIterator[bytes] | None = None


class Owner(Protocol):
    """The public members of a ``Raft`` that effects use. They are never cached, because a program may replace them."""

    removed: asyncio.Event
    milestones: deque[effects.Milestone]
    elections: dict[str, int]
    snapshots_sent: Counter[str]

    def supervise(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]: ...


class InternalMembers(Protocol):
    """The members of ``Raft.internal`` that effects use."""

    drain: Drain
    delayed_responses: list[effects.Respond] | None
    before_join: Callable[[], Awaitable[object]] | None


@dataclass(eq=False, slots=True, kw_only=True)
class Dispatcher:
    """Routes the effects of the core to the parts of a node. ``Raft`` owns the parts, and starts and stops them.

    Attributes:
        core: Is only read here. The driver steps it.
        stop: Starts the node's shutdown. It receives the reason for a failure, or an empty string.
    """

    core: RawNode
    writer: Writer
    fsm: FsmRunner
    proposals: Proposals
    requests: PeerRequests
    snapshots: Snapshots
    log: NodeLog
    step_downs: StepDowns
    role_observers: list[Callable[[effects.RoleChanged], object]]
    member_observers: list[Callable[[], None]]
    owner: Owner
    internal: InternalMembers
    stop: Callable[[str], None]
    _leader_watch: asyncio.Task[None] | None = field(default=None, init=False)

    def carry_out(self, effect: effects.Effect) -> None:
        """Carries out an effect, or starts the work for it. Never waits."""
        match effect:
            case effects.StoreWrite():
                self.writer.submit(effect)
            case effects.Send() if effect.on_stream:
                self.requests.send_on_stream(effect)
            case effects.Send():
                send = partial(self.requests.transport.send, effect.to, effect.request)
                self.owner.supervise("a request", self.requests.request(effect, send))
            case effects.Respond() if self.internal.delayed_responses is not None:
                self.internal.delayed_responses.append(effect)
            case effects.Respond():
                effect.rpc.respond(effect.response)
            case effects.Apply():
                self.proposals.notice_commit(effect.to_index)
                self.fsm.commit(effect.to_index, effect.tokens)
                self.writer.committed = Position(effect.to_index, self.core.log.term(effect.to_index) or 0)
            case effects.ReadReady() if effect.token.waits_for_apply:
                self.fsm.finish_when_applied(effect.index, effect.token)
            case effects.Complete() | effects.ReadReady():
                effect.token.finish(effect.index)
            case effects.Fail():
                effect.token.finish(effect.error)
            case effects.RoleChanged():
                self._role_changed(effect)
            case effects.LogMessage() if not self.step_downs.replaces(effect):
                self.log.write(effect.level, effect.message, **effect.fields)
            case effects.Milestone():
                kept = thin_out_snapshots([*self.owner.milestones, effect])
                self.owner.milestones.clear()
                self.owner.milestones.extend(kept)
                if effect.cause and self.core.state is State.LEADER:
                    self.owner.elections[effect.cause] += 1
            case effects.CloseStream():
                self.requests.transport.close_stream(effect.to)
            case effects.CompactLog():
                self.writer.compact(effect.to_index)
            case effects.SendSnapshot():
                self.owner.snapshots_sent[effect.to.id] += 1
                sending = self.requests.request(effect, partial(self.snapshots.send, effect))
                self.owner.supervise("sending a snapshot", sending)
            case effects.TakeSnapshot():
                self.snapshots.require(effect.index)
            case effects.ReceiveSnapshot():
                self.owner.supervise("receiving a snapshot", self.snapshots.receive(effect, effect.rpc.chunks))
            case effects.RestoreBackup():
                self.owner.supervise("restoring a backup", self.snapshots.restore_backup(effect))
            case effects.RestoreSnapshot():
                self.fsm.restore(effect.meta)
            case effects.MembersChanged():
                notify(self.member_observers)
            case effects.Join():
                self.owner.supervise("joining", self.requests.join(effect, self.core.me, self.internal.before_join))
            case effects.Probe():
                self.owner.supervise("probing the leader", self.requests.probe(effect, self.core.me))
            case effects.Removed():
                self.owner.removed.set()
                notify(self.member_observers)
            case effects.Stopped():
                self.stop(effect.reason)

    def _role_changed(self, change: effects.RoleChanged) -> None:
        self.step_downs.notice_role(change.state)
        if change.state is not State.LEADER:
            self.fsm.notice_step_down()
        if change.state is not State.FOLLOWER:
            self.fsm.interrupt_freeze()  # A leader must apply commands.
        if self._leader_watch is not None:
            self._leader_watch.cancel()
        if change.state is State.FOLLOWER and change.leader.address:
            watching = self.requests.watch_leader(change.leader.address)
            self._leader_watch = self.owner.supervise("watching the leader", watching)
        is_transfer = self.core.election_cause == effects.Cause.TRANSFER
        is_member = self.core.configurations.latest.get(self.core.me.id) is not None
        self.internal.drain.role_changed(change, is_transfer=is_transfer, is_member=is_member)
        notify(self.role_observers, change)
