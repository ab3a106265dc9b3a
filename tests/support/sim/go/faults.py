"""The faults that a cluster with Go nodes needs, and that random ones rarely produce."""

from pyraft_lite.core import State
from pyraft_lite.core.effects import Respond
from pyraft_lite.core.events import TransferLeadership
from pyraft_lite.sim.faults import Fault, Kind
from pyraft_lite.sim.injector import Injector
from pyraft_lite.sim.network import RPC_TIMEOUT

RETRY_AFTER = 0.2
"""Seconds after which a fault tries again if the cluster is not ready for it."""


class GoInjector(Injector):
    """Adds aimed faults. In its plan, a new server is a Go node that replaces a member under the same id."""

    def __init__(self, simulation):
        super().__init__(simulation)
        self._random = simulation.random("aimed faults")
        self._lost_responses = self._random.choice([0.0, 0.02, 0.1])

    def schedule(self, plan):
        for fault in plan:  # A run may repair the cluster before the last planned fault.
            self._call_later(fault.at, self._inject, fault)
        self._call_later(self._random.uniform(1, 4), self._leave_tail)

    def _inject(self, fault):
        if fault.kind is Kind.NEW_SERVER:
            self._replace(self._simulation.nodes[fault.nodes[0]])
        else:
            super()._inject(fault)

    def aim_at(self, step):
        """Loses the response to something that a Go node has stored, or interrupts an election."""
        node, random = step.node, self._random
        if step.before and (step.before.term, step.before.state) != (step.after.term, step.after.state):
            is_campaigning = step.after.state is not State.FOLLOWER and step.after.voted_for == node.core.me.vote
            if is_campaigning and random.random() < self._simulation.scenario.interrupted_elections:
                self._strike("interrupted election", Kind.PARTITION, [node], random.uniform(0.1, 1.2))
        has_stored = node.is_go and any(map(_acknowledges_data, step.effects_of(Respond)))
        if has_stored and random.random() < self._lost_responses:
            self._strike("lost response", Kind.ONE_WAY_PARTITION, [node], random.uniform(0.01, 0.3))
            self._call_later(0.01, node.take_snapshot)

    def _strike(self, label, kind, nodes, lasts):
        simulation = self._simulation
        self.counts[label] += 1
        fault = Fault(-1, simulation.clock.now, kind, lasts, tuple(map(simulation.nodes.index, nodes)), refuses=False)
        simulation.story.append(f"{label} {str(fault).partition(' ')[2]}")
        super()._inject(fault)

    def _leave_tail(self):
        """Cuts off the leader, if possible with a Go node, and sends it writes that it cannot commit."""
        simulation, random, leader = self._simulation, self._random, self._simulation.leader
        if leader is None:
            self._call_later(RETRY_AFTER, self._leave_tail)
            return
        latest = leader.core.configurations.latest
        companion = random.choice(
            [node for node in simulation.nodes if node.is_go and latest.get(node.name)] or [leader]
        )
        minority = [*dict.fromkeys([leader, companion])]
        if 2 * sum(latest.is_voter(node.name) for node in minority) >= len(latest.voters):
            minority = [leader]
            if not leader.is_go and companion.is_go and random.random() < 0.7:
                leader.step(TransferLeadership(simulation.oracle.begin(leader), companion.name))
                self._call_later(RETRY_AFTER, self._leave_tail)
                return
        self._strike("uncommitted tail", Kind.PARTITION, minority, random.uniform(1, 4))
        simulation.clients.write_barriers(leader, random.choice([3, 20, 80]))
        self._call_later(random.uniform(3, 7), self._leave_tail)

    def replace_later(self, delay, node):
        self._call_later(delay, self._replace, node)

    def _replace(self, node):
        """Waits until the others no longer rely on the node, since a Go node forgets its votes and entries (R22)."""
        simulation = self._simulation
        if node.is_go or not simulation.has_room_for_go:
            return
        if not self._is_dispensable(node):
            self.replace_later(RETRY_AFTER, node)
            return
        node.hold()
        self._call_later(RPC_TIMEOUT, self._start_go, node)  # By then, no response of the old node is on its way.

    def _start_go(self, node):
        simulation = self._simulation
        if simulation.has_room_for_go:
            self.counts["replacement by Go"] += 1
            simulation.story.append(f"at {simulation.clock.now:.3f} s: a Go node replaces {node.name}")
            node.install_go(node.disk.disk_id)
        node.release()

    def _is_dispensable(self, node):
        leader, (term, index) = self._simulation.leader, node.log_end
        if leader in (None, node) or not node.is_running or index > leader.core.commit_index or node.disk._queue:
            return False
        latest = leader.core.configurations.latest
        return len(latest.voters) > 2 and all(
            each.is_running
            and each.core.leader == leader.core.me
            and each.core.term == leader.core.term
            and each.disk.holds(index, term)
            for each in self._simulation.nodes
            if each.log_end[1] or latest.get(each.name)
        )


def _acknowledges_data(answer):
    """Returns whether a response acknowledges entries or a snapshot."""
    return getattr(answer.response, "success", False) and getattr(answer.rpc.request, "entries", None) != ()
