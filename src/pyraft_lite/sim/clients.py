"""The requests of clients and operators."""

from collections.abc import Iterable
from dataclasses import replace

from pyraft_lite.core import State, events
from pyraft_lite.core.advice import NEEDS_LATER_SNAPSHOT
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.entry import EntryType
from pyraft_lite.core.leader import Leader
from pyraft_lite.sim.node import Cluster, SimulatedNode
from pyraft_lite.sim.workload import Read, Write

LEADER_ASKED = 0.9
"""Probability that a request goes to a leader; the others go to a random node."""


class Clients:
    """Sends random requests: reads and writes, leadership transfers, membership changes, snapshots."""

    def __init__(self, simulation: Cluster) -> None:
        self._simulation = simulation
        self._random = simulation.random("clients")
        profile = simulation.profile
        self._requests = [self._read_or_write, self._transfer, self._change_membership, self._take_snapshot]
        self._rates = [profile.requests, profile.transfers, profile.changes, profile.snapshots]

    def run(self, until: float) -> None:
        """Sends a request now, and others at random times before ``until``."""
        node = self._choose_node()
        if node is not None:
            (request,) = self._random.choices(self._requests, self._rates)
            request(node)
        clock = self._simulation.clock
        if clock.now < until:
            clock.call_later(self._random.expovariate(sum(self._rates)), self.run, until)

    def send(self, operation: Read | Write) -> None:
        """Sends a request, most often to a leader."""
        node = self._choose_node()
        if node is not None:
            self._send(node, [operation])

    def write_barrier(self, node: SimulatedNode) -> None:
        """Writes an entry that does not reach the state machine."""
        request = self._simulation.oracle.begin(node)
        node.step(events.Propose((events.Proposal(request, EntryType.BARRIER, b"", request.extensions),)))

    def remove_replaced_servers(self, leader: SimulatedNode) -> bool:
        """Removes a member if another server has replaced it, or if it has moved without a disk that the configuration
        names. Returns False if there is none."""
        for member in leader.core.configurations.latest:
            node = self._simulation.node_of(member)
            if node.name != member.id or (node.address != member.address and node.disk.disk_id != member.disk_id):
                change = Change(ChangeCommand.REMOVE_SERVER, member.id)
                leader.step(events.ChangeMembership(self._simulation.oracle.begin(leader), change))
                return True
        return False

    def upgrade_waiting_nodes(self, leader: SimulatedNode) -> None:
        """Stands for the runbook "Waiting Go node": no leader can repair such a node if it needs its vote (R15)."""
        role = leader.core.role
        assert isinstance(role, Leader)
        for peer in list(role.replication.peers.values()):
            if peer.is_stalled and NEEDS_LATER_SNAPSHOT in peer.last_error:
                self._simulation.node_of(peer.server).upgrade()
                leader.upgrade()  # Without disk ids, it takes every follower for a Go node.

    def _choose_node(self) -> SimulatedNode | None:
        running = [node for node in self._simulation.nodes if node.is_running]
        leaders = [node for node in running if node.core.state is State.LEADER]
        if not running:
            return None
        return self._random.choice(leaders if leaders and self._random.random() < LEADER_ASKED else running)

    def _read_or_write(self, node: SimulatedNode) -> None:
        request, timestamp = self._simulation.workload.request, self._simulation.clock.timestamp
        count = self._random.choice([1, 1, 1, 5])
        self._send(node, (request(self._random, timestamp()) for _ in range(count)))

    def _send(self, node: SimulatedNode, operations: Iterable[Read | Write]) -> None:
        """Sends reads and writes. The writes are proposed together, after the reads."""
        proposals: list[events.Proposal] = []
        for operation in operations:
            request = self._simulation.oracle.begin(node, operation)
            if isinstance(operation, Read):
                node.step(events.ReadIndex(request, lease=self._random.random() < 0.5))
            else:
                proposal = events.Proposal(request, EntryType.COMMAND, operation.command, request.extensions)
                proposals.append(proposal)
        if proposals:
            node.step(events.Propose(tuple(proposals)))

    def _transfer(self, node: SimulatedNode) -> None:
        target = self._random.choice(["", self._random.choice(self._simulation.nodes).name])
        node.step(events.TransferLeadership(self._simulation.oracle.begin(node), target))

    def _change_membership(self, node: SimulatedNode) -> None:
        if self.remove_replaced_servers(node):
            return
        command = self._random.choice(list(ChangeCommand))
        if len(node.core.configurations.latest.voters) <= self._simulation.profile.fewest_voters:
            command = ChangeCommand.ADD_VOTER
        server = self._random.choice(self._simulation.nodes)
        if command in (ChangeCommand.DEMOTE_VOTER, ChangeCommand.REMOVE_SERVER) and self._loses_quorum(node, server):
            return
        is_added = command in (ChangeCommand.ADD_VOTER, ChangeCommand.ADD_NONVOTER)
        change = Change(command, server.name, server.address if is_added else "")
        if is_added and server.is_running:  # The runtime asks who answers at the address (R21).
            change = replace(change, has_data=server.disk.last_index() > 0, disk_id=server.core.me.disk_id)
        elif is_added and self._is_moved_voter(node, server):
            return  # The runtime does not move a voter that is down.
        node.step(events.ChangeMembership(self._simulation.oracle.begin(node), change))

    def _is_moved_voter(self, leader: SimulatedNode, server: SimulatedNode) -> bool:
        known = leader.core.configurations.latest.get(server.name)
        return known is not None and known.is_voter and known.address != server.address

    def _loses_quorum(self, leader: SimulatedNode, removed: SimulatedNode) -> bool:
        """Returns whether too few of the other voters have kept their disks. The leader notices that a moment later."""
        others = [voter for voter in leader.core.configurations.latest.voters if voter.id != removed.name]
        kept = [x for x in others if x.disk_id in ("", self._simulation.node_of(x).disk.disk_id)]
        staying = [voter for voter in kept if voter.id not in leader.leaving]
        return len(staying) <= len(others) - len(kept)

    def _take_snapshot(self, node: SimulatedNode) -> None:
        self._random.choice([node, self._random.choice(self._simulation.nodes)]).take_snapshot()
