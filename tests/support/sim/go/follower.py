"""A Go node as a follower: its timeout, and how it stores entries and snapshots."""

from pyraft_lite.core import State, effects, events
from pyraft_lite.core.errors import RaftError
from pyraft_lite.core.messages import AppendEntriesResponse, InstallSnapshotResponse
from tests.support.sim.go.log import Configurations


class Follower:
    """Looks at the last contact only at random intervals, so it notices a silence after one to three timeouts."""

    state = State.FOLLOWER

    def __init__(self, node):
        self._node = node
        self._check_at = node.after_random(node.settings.heartbeat_timeout)

    def deadline(self):
        return self._check_at

    def tick(self):
        node = self._node
        self._check_at = node.after_random(node.settings.heartbeat_timeout)
        if node.now - node.last_contact >= node.settings.heartbeat_timeout:
            node.leader = None  # Rule 13.
            if node.configurations.latest.is_voter(node.me.id):
                node.campaign()


def append_entries(node, request):
    end = node.log.last_index  # Rule 6.

    def response(*, success, no_retry_backoff=False):
        return AppendEntriesResponse(node.term, end, success, no_retry_backoff, sender=node.me)

    if request.term < node.term:
        return response(success=False)
    if request.term > node.term or not (node.state is State.CANDIDATE and node.role.is_transfer):
        node.follow(request.term)
    node.leader = request.sender
    if not node.log.accepts(request.prev_index, request.prev_term):
        return response(success=False, no_retry_backoff=True)
    if not _store(node, request.entries):
        return response(success=False)
    if request.leader_commit > node.commit_index:
        node.commit(min(request.leader_commit, node.log.last_index))  # Rule 5.
    node.last_contact = node.now
    return response(success=True)


def _store(node, entries):
    """Returns False if an entry that should be in the log is missing (rules 3 and 4)."""
    log = node.log
    for entry in entries:
        if entry.index <= log.last_stored.index:
            if entry.index not in log.stored:
                return False
            if log.term(entry.index) == entry.term:
                continue
            log.delete(entry.index, log.last_stored.index)
            if entry.index <= node.configurations.latest_index:
                node.configurations.roll_back()
        node.store(entry)
    return True


def begin_snapshot(node, rpc, request):
    """Receives any snapshot of a current leader, even one that is older than the state (rule 8)."""
    if request.term < node.term:
        node.respond(rpc, InstallSnapshotResponse(node.term, False))
        return
    if request.term > node.term:
        node.follow(request.term)
    node.leader, node.backlog = request.sender, []
    node.emit(effects.ReceiveSnapshot(rpc, request.snapshot))


def finish_snapshot(node, event):
    """Installs the snapshot, if it has arrived. The response does not name its sender (rule 10)."""
    if isinstance(event, events.SnapshotReceiveFailed):
        return RaftError(event.reason)
    node.emit(effects.RestoreSnapshot(event.meta))
    node.configurations = Configurations(event.meta)
    node.log.set_snapshot(event.meta, node.settings.trailing_logs)
    node.last_contact = node.now
    return InstallSnapshotResponse(event.rpc.request.term, True)
