"""The nodes of a history: they can run as anonymously as Go's, restore a backup, and stay down for an operator."""

from msgspec import structs

from pyraft_lite.core import effects, events
from pyraft_lite.core.configuration import Configuration
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.core.messages import Peer, SnapshotMeta
from pyraft_lite.sim.earlier_version import EarlierVersion
from pyraft_lite.sim.machine import frozen
from pyraft_lite.sim.node import SimulatedNode


class GoNode(EarlierVersion):
    """Knows no cluster ids either. Its requests have only its address, and its responses nothing."""

    def known_part(self, configuration):
        return Configuration(super().known_part(configuration).servers)

    def step(self, event, now, epoch=0.0):
        return [self._anonymous(each) for each in super().step(event, now, epoch)]

    def _anonymous(self, effect):
        match effect:
            case effects.Send() | effects.SendSnapshot():
                request = structs.replace(effect.request, sender=Peer(address=self.me.address))
                return structs.replace(effect, request=request)
            case effects.Respond() if hasattr(effect.response, "sender"):
                return structs.replace(effect, response=structs.replace(effect.response, sender=Peer()))
        return effect


class Host(SimulatedNode):
    """Attributes:
    is_held: The operator has stopped it, so that nothing else starts it.
    """

    _earlier_version = GoNode
    is_held = False

    def start(self):
        if not self.is_held:
            super().start()

    def hold(self):
        self.is_held = True
        self.crash()

    def release(self):
        self.is_held = False
        self.start()

    @property
    def log_end(self):
        """The term and the index of the last durable entry."""
        disk = self.disk
        in_log = disk.term(disk.last_index()) or 0, disk.last_index()
        return max([in_log, *((meta.term, meta.index) for meta in disk.snapshots)])

    def kept_by_all_versions(self, configuration):
        return Configuration(configuration.without_disks().servers)

    def _carry_out(self, effect):
        match effect:
            case effects.RestoreBackup():
                self._call_soon(0.1, self._restore, effect.members)
            case effects.ReceiveSnapshot() if self.simulation.is_repaired:  # No stream breaks now.
                stored = self.disk.store_snapshot(effect.snapshot, effect.rpc.state)
                self.step(events.SnapshotReceived(effect.rpc, stored))
            case effects.Stopped() if "Lost writes" in effect.reason:
                self.simulation.operator.replace_late_survivor(self)
            case _:
                super()._carry_out(effect)

    def _restore(self, members):
        self.simulation.committed[1] = Entry(1, 7, EntryType.CONFIGURATION, members.encode())
        state = frozen(self.machine.fsm)
        meta = self.disk.store_snapshot(SnapshotMeta("", 1, 7, members, 1, 0), state)
        self.machine.load(meta.index, state)
        self.step(events.BackupRestored(meta))
