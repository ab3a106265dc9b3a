"""Connects the model of a Go node to the simulator's disks, state machines and network."""

from dataclasses import replace

from pyraft_lite.core import effects, events
from pyraft_lite.core.messages import InstallSnapshotRequest
from pyraft_lite.sim.disk import Disk
from pyraft_lite.sim.machine import Machine
from tests.support.sim.go.log import without_ids
from tests.support.sim.go.raft import GoRaft
from tests.support.sim.histories.nodes import Host


class GoDisk(Disk):
    """Holds a log that may have a gap. The node writes ``stored`` and ``hard_state`` directly."""

    def wipe(self):
        super().wipe()
        self.stored = {}

    def last_index(self):
        return max(self.stored, default=0)

    def term(self, index):
        return self.stored[index].term if index in self.stored else None

    def store_snapshot(self, meta, state):
        meta = super().store_snapshot(replace(meta, configuration=without_ids(meta.configuration)), state)
        self.snapshots[meta] = state  # The node also installs a snapshot that is older than all others (rule 8).
        return meta


class GoMachine(Machine):
    """Applies entries without a delay. An older snapshot rolls its state back (rule 8)."""

    applied = 0

    def commit(self, index, tokens):
        self._tokens.update(tokens)
        while self.applied < index:
            self._apply(self._log.entry(self.applied + 1))

    def restore(self, index, state):
        self.load(index, state)
        self.applied = index


class MixedHost(Host):
    """Runs our core until ``install_go`` is called."""

    _earlier_version = GoRaft
    _last_snapshot_call = None

    @property
    def is_go(self):
        return self.is_earlier

    def install_go(self, disk_id=""):
        """Replaces the node, which is down, by an empty Go node.

        Args:
            disk_id: The disk that the configuration records for this member. Only the invariants see it.
        """
        simulation = self.simulation
        self.is_earlier = True
        self.disk = GoDisk(simulation.clock, self._random, self.step)
        self.disk.disk_id = disk_id
        self.machine = GoMachine(simulation.clock, lambda entry: simulation.on_apply(self, entry))

    def take_snapshot(self):
        if not self.is_running:
            return
        if self.is_go:
            # A Go node takes no snapshot until it has applied the configuration that counts as committed.
            if self.core.configurations.committed_index <= self.machine.applied:
                super().take_snapshot()
        elif self.simulation.scenario.compacts or not self.simulation.may_have_empty_node:
            # Our leader sends an empty node its snapshot even if it has the whole log, which acts like a compaction.
            super().take_snapshot()

    def step(self, event):
        """Drops a duplicate or late snapshot, since it arrives on a stream that ends with its call."""
        is_snapshot = isinstance(event, events.Receive) and isinstance(event.request, InstallSnapshotRequest)
        if self.is_go and is_snapshot and self._delayed is None:
            if event.rpc is self._last_snapshot_call or event.rpc not in self.simulation.network._open:
                return
            self._last_snapshot_call = event.rpc
        super().step(event)

    def _carry_out(self, effect):
        """Lets a snapshot take time after the repair, too. A Go node handles its backlog when the snapshot arrives."""
        if self.is_go and isinstance(effect, effects.ReceiveSnapshot) and self.simulation.is_repaired:
            self._call_soon(0.05, super()._carry_out, effect)
        else:
            super()._carry_out(effect)
