"""How a Go leader replicates its log to one follower. It has one append in flight, as if pipelining were off."""

from functools import partial
from math import inf

from pyraft_lite.core.messages import AppendEntriesRequest, InstallSnapshotRequest

FIRST_BACKOFF, MAX_DOUBLINGS = 0.01, 10


class Replicator:
    """Attributes:
    next, match: The next entry to send, and the last one that the follower has acknowledged.
    contact: When the follower has last responded.
    """

    def __init__(self, node, server, on_match):
        self._node, self.server, self._on_match = node, server, on_match
        self.next, self.match, self.contact = node.log.last_index + 1, 0, node.now
        self._failures = 0
        self._append_at = self._heartbeat_at = node.now  # Each is infinite while its request is in flight.

    def deadline(self):
        return min(self._append_at, self._heartbeat_at)

    def tick(self):
        node = self._node
        if node.now >= self._heartbeat_at:
            self._heartbeat_at = inf
            node.send(self.server, AppendEntriesRequest(node.term, node.me), self._handle_heartbeat)
        if node.now >= self._append_at:
            self._send()

    def notify(self):
        """Sends new entries, unless a request is in flight or the last one has failed."""
        if self._append_at < inf and not self._failures:
            self._send()

    def _handle_heartbeat(self, response):
        """Ignores the term of the response: only an append makes the leader step down."""
        self._heartbeat_at = self._node.after_random(self._node.settings.heartbeat_timeout / 10)
        if response is not None:
            self.contact = self._node.now

    def _send(self):
        """Sends whatever the log holds, with the whole commit index, or otherwise the snapshot (rule 20)."""
        node, log, previous = self._node, self._node.log, self.next - 1
        term = 0 if not previous else log.snapshot.term if previous == log.snapshot.index else log.term(previous)
        last = min(previous + node.settings.max_append_entries, log.last_index)
        entries = tuple(log.stored.get(index) for index in range(self.next, last + 1))
        if term is None or None in entries:
            snapshot = next(iter(node.disk.snapshots))
            request, last = InstallSnapshotRequest(node.term, node.me, snapshot), snapshot.index
        else:
            request = AppendEntriesRequest(node.term, node.me, previous, term, entries, node.commit_index)
        self._append_at = inf
        node.send(self.server, request, partial(self._handle_response, last))

    def _handle_response(self, last, response):
        """Steps back by one entry after a rejection, and keeps its position after an error (rule 19)."""
        node = self._node
        if response is not None and response.term > node.term:
            node.follow(node.term)
            return
        self._failures += 1
        if response is not None:
            self.contact = node.now
            if response.success:
                self.next, self.match, self._failures = last + 1, max(self.match, last), 0
            elif hasattr(response, "last_log"):
                self.next = max(min(self.next - 1, response.last_log + 1), 1)
                self._failures = 0 if response.no_retry_backoff else self._failures
        if self._failures:
            self._append_at = node.now + FIRST_BACKOFF * 2 ** min(max(self._failures - 2, 0), MAX_DOUBLINGS)
        elif self.next <= node.log.last_index:
            self._append_at = node.now
        else:
            self._append_at = node.after_random(node.settings.commit_timeout)
        self._on_match()
