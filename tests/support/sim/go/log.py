"""The storage of a Go node: a log that may have a gap, and a snapshot position beside it."""

from pyraft_lite.core.configuration import Configuration
from pyraft_lite.core.entry import Entry, Position
from pyraft_lite.sim import Violation


def without_ids(configuration):
    """Returns a configuration as Go reads it: without disk ids and without a cluster id (rule 12)."""
    return Configuration(configuration.without_disks().servers)


class Log:
    """The log of a running node. Each change is durable at once.

    Attributes:
        stored: The entries on the disk, by index.
        last_stored: The entry that was stored last. Compaction does not change it, but a restart may.
    """

    def __init__(self, stored: dict[int, Entry], snapshot):
        self.stored = stored
        self.snapshot = Position(snapshot.index, snapshot.term) if snapshot else Position()
        self.last_stored = Position(max(stored), stored[max(stored)].term) if stored else Position()

    @property
    def end(self):
        return self.last_stored if self.last_stored.index >= self.snapshot.index else self.snapshot

    @property
    def last_index(self):
        return self.end.index

    @property
    def snapshot_index(self):
        return self.snapshot.index

    def term(self, index):
        """Returns the term of a stored entry, or None."""
        return self.stored[index].term if index in self.stored else None

    def entry(self, index):
        """Returns an entry without which the node cannot continue."""
        if index not in self.stored:
            raise Violation("GoPanic", f"a Go node needs entry {index}, which its log lacks")
        return self.stored[index]

    def accepts(self, index, term):
        """Returns whether an append may follow this position (rules 1 and 2)."""
        return not index or term == (self.end.term if index == self.end.index else self.term(index))

    def append(self, entry):
        self.stored[entry.index] = entry
        self.last_stored = Position(entry.index, entry.term)

    def delete(self, first, last):
        for index in [each for each in self.stored if first <= each <= last]:
            del self.stored[index]

    def set_snapshot(self, meta, trailing_logs):
        """Compacts the log, without comparing the remaining entries with the snapshot (rule 9)."""
        self.snapshot = Position(meta.index, meta.term)
        self.delete(1, min(meta.index, self.last_stored.index - trailing_logs))


class Configurations:
    """The latest configuration, and one that counts as committed (rule 11)."""

    def __init__(self, snapshot):
        self.latest = without_ids(snapshot.configuration) if snapshot else Configuration()
        self.latest_index = snapshot.configuration_index if snapshot else 0
        self.commit()

    @property
    def quorum(self):
        return len(self.latest.voters) // 2 + 1

    def append(self, entry):
        self.commit()
        self.latest_index, self.latest = entry.index, without_ids(Configuration.decode(entry.data))

    def commit(self):
        self.committed_index, self.committed = self.latest_index, self.latest

    def roll_back(self):
        self.latest_index, self.latest = self.committed_index, self.committed
