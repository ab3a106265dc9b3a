"""The invariants of a cluster with Go nodes.

The new ones do not derive from ``Invariant``, because every simulation would then check them.
"""

from collections import Counter

from pyraft_lite.core import State
from pyraft_lite.core.effects import Respond, Send, SendSnapshot, TakeSnapshot
from pyraft_lite.core.events import Receive, RpcResponse
from pyraft_lite.core.messages import (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    TimeoutNowRequest,
)
from pyraft_lite.sim import Violation, invariants


def _without_go(invariant):
    """Returns a variant of an invariant about the internals of our core, which ignores Go nodes."""

    def on_elected(self, node, term):
        if not node.is_go:  # A transfer can elect a Go nonvoter, which does not vote for itself (rule 17).
            invariant.on_elected(self, node, term)

    def on_step(self, step):
        if not step.node.is_go:
            invariant.on_step(self, step)

    return type(invariant.__name__, (invariant,), {"on_elected": on_elected, "on_step": on_step})


INVARIANTS = (
    *(invariants.ElectionSafety, invariants.PreVoteChangesNothing, invariants.TransferEnds, invariants.MessageLimits),
    *(invariants.StateMachineSafety, invariants.CommittedStays, invariants.MatchIndex),
    *(invariants.AcknowledgedWrites, invariants.Linearizability),
    *map(_without_go, (invariants.CommitQuorum, invariants.Durability, invariants.ConfigurationInForce)),
)


class TermNeedsPreVote:
    """Only a node that has won a pre-vote, or is the target of a transfer, begins a new term (R2)."""

    def __init__(self):
        self._highest_term = 1
        self._granted = Counter()  # By node: the pre-votes of others since its latest request.

    def on_step(self, step):
        node, event = step.node, step.event
        if isinstance(event, RpcResponse) and isinstance(event.response, RequestPreVoteResponse):
            self._granted[node] += event.response.granted
        if step.after.term > self._highest_term:
            self._highest_term = step.after.term
            is_transfer = isinstance(event, Receive) and isinstance(event.request, TimeoutNowRequest)
            has_won = 2 * (self._granted[node] + 1) > len(node.core.configurations.latest.voters)
            if not node.is_go and (step.after.state is State.FOLLOWER or not (is_transfer or has_won)):
                raise Violation("TermNeedsPreVote", f"{node.name} begins term {step.after.term} without a pre-vote")
        if any(isinstance(send.request, RequestPreVoteRequest) for send in step.effects_of(Send)):
            self._granted[node] = 0


class SnapshotLoop:
    """A leader does not keep sending a snapshot that its follower has acknowledged (R15)."""

    LIMIT = 3
    """A follower that is replaced, or removed and added again, may need the same snapshot again."""

    def __init__(self):
        self._sent = {}
        self._installed = Counter()

    def on_step(self, step):
        lifetime, event = step.node.lifetime, step.event
        for send in step.effects_of(SendSnapshot):
            self._sent[lifetime, send.rpc_id] = send.to.id, send.request.snapshot.index, send.request.term
        if isinstance(event, RpcResponse) and isinstance(event.response, InstallSnapshotResponse):
            name, index, _ = key = self._sent[lifetime, event.rpc_id]
            self._installed[key] += event.response.success
            if self._installed[key] > self.LIMIT:
                raise Violation("SnapshotLoop", f"{step.node.name} keeps sending {name} the snapshot up to {index}")


class NeedlessSnapshot:
    """Our leader resorts to a snapshot only if its Go follower accepts no position of its log (R8).

    Otherwise the follower may wait for a later snapshot, which the cluster cannot commit without it.

    The leader knows only the log that the follower had at its last rejection. A delayed append may have changed it.
    """

    def __init__(self):
        self._rejected_at = {}  # By Go node: the end of its log at its last rejection.

    def on_step(self, step):
        if not step.node.is_go:
            self._check_leader(step)
            return
        for effect in step.effects_of(Respond):
            if isinstance(effect.response, AppendEntriesResponse) and not effect.response.success:
                self._rejected_at[step.node] = step.node.core.log.end

    def _check_leader(self, step):
        leader = step.node
        if step.after.state is not State.LEADER or not step.effects_of(SendSnapshot | TakeSnapshot):
            return
        for peer in leader.core.role.replication.peers.values():
            follower, search, log = leader.simulation.node_of(peer.server), peer.go_search, leader.core.log
            if not (follower.is_go and follower.is_running and search) or search.has_met_gap:
                continue
            end = follower.core.log.end
            is_unchanged = end.index == search.end and end == self._rejected_at.get(follower)
            is_current = is_unchanged and follower.core.term == leader.core.term
            if not is_current or log.term(peer.next - 1) is not None:
                continue
            for index in range(peer.next, min(search.end, log.last_index) + 1):
                if log.term(index) is not None and follower.core.log.accepts(index, log.term(index)):
                    text = f"{leader.name} gives up its search, although {follower.name} accepts position {index}"
                    raise Violation("NeedlessSnapshot", text)
