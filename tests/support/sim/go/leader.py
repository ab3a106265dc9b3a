"""A Go node as the leader: commits, its lease, membership changes and leadership transfers."""

from math import inf

from pyraft_lite.core import State, effects, events
from pyraft_lite.core.configuration import ChangeCommand, Configuration, Server, Suffrage
from pyraft_lite.core.entry import Entry, EntryType
from pyraft_lite.core.errors import ConfigurationError, LeadershipLostError, TransferError, TransferInProgressError
from pyraft_lite.core.messages import TimeoutNowRequest
from tests.support.sim.go.replicator import Replicator


class Leader:
    state = State.LEADER

    def __init__(self, node):
        self._node = node
        self._first_index = node.log.last_index + 1
        self._peers = {}
        self._waiting = {}  # The tokens of proposals, by index.
        self._change = None  # The token of the uncommitted membership change.
        self._transfer, self._successor, self._transfer_ends_at = None, None, inf
        self._lease_ends_at = node.now + node.settings.leader_lease_timeout

    def begin(self):
        self._update_peers()
        self._append(EntryType.NOOP)
        self._replicate()

    def leave(self):
        node = self._node
        node.last_contact = node.now
        for token in filter(None, [*self._waiting.values(), self._change]):
            node.emit(effects.Fail(token, LeadershipLostError()))
        if self._transfer:
            node.emit(effects.Complete(self._transfer))

    def deadline(self):
        return min(self._lease_ends_at, self._transfer_ends_at, *(peer.deadline() for peer in self._peers.values()))

    def tick(self):
        node = self._node
        contact = self._reached_by_quorum(node.now, lambda peer: peer.contact)
        self._lease_ends_at = contact + node.settings.leader_lease_timeout
        if node.now >= self._lease_ends_at:
            node.follow(node.term)
            return
        if node.now >= self._transfer_ends_at:
            node.emit(effects.Fail(self._transfer, TransferError("the transfer has timed out")))
            self._transfer, self._successor, self._transfer_ends_at = None, None, inf
        for peer in self._peers.values():
            peer.tick()

    def serve(self, operation):
        if self._transfer:
            self._node.reject(operation, TransferInProgressError())
        elif isinstance(operation, events.TransferLeadership):
            self._begin_transfer(operation)
        elif isinstance(operation, events.ChangeMembership):
            self._change_membership(operation)
        else:
            for each in operation.proposals:
                self._waiting[self._append(each.type, each.data, each.extensions)] = each.token
            self._replicate()

    def _append(self, kind, data=b"", extensions=b""):
        node = self._node
        node.store(Entry(node.log.last_index + 1, node.term, kind, data, extensions))
        return node.log.last_index

    def _replicate(self):
        for peer in self._peers.values():
            peer.notify()
        self._advance()

    def _reached_by_quorum(self, own_value, value_of):
        node = self._node
        voters = node.configurations.latest.voters
        values = [own_value if each.id == node.me.id else value_of(self._peers[each.id]) for each in voters]
        return sorted(values)[-node.configurations.quorum]

    def _advance(self):
        """Continues a transfer, and commits the entries that a quorum has stored."""
        node, configurations = self._node, self._node.configurations
        if self._successor and self._successor.next > node.log.last_index:
            node.send(self._successor.server, TimeoutNowRequest(node.me), lambda _: None)
            self._successor = None
        index = self._reached_by_quorum(node.log.last_index, lambda peer: peer.match)
        if index <= node.commit_index or index < self._first_index:
            return
        node.commit(index, tuple((each, self._waiting.pop(each)) for each in [*self._waiting] if each <= index))
        if self._change and configurations.latest_index <= index:
            node.emit(effects.Complete(self._change, configurations.latest_index))
            self._change = None
        if configurations.latest_index <= index and not configurations.latest.is_voter(node.me.id):
            node.follow(node.term)

    def _begin_transfer(self, operation):
        node = self._node
        voters = [peer for peer in self._peers.values() if node.configurations.latest.is_voter(peer.server.id)]
        best = max(voters, key=lambda peer: peer.next, default=None)
        self._successor = self._peers.get(operation.server_id) if operation.server_id else best
        if self._successor is None:
            node.reject(operation, TransferError("there is no such peer"))
            return
        self._transfer, self._transfer_ends_at = operation.token, node.now + node.settings.election_timeout
        self._advance()

    def _change_membership(self, operation):
        """Makes the change at once, without catching up a new voter. Go would queue a change that comes too early."""
        node, configurations = self._node, self._node.configurations
        is_stable = node.commit_index >= max(self._first_index, configurations.latest_index)
        if not is_stable or operation.change.previous_index not in (0, configurations.latest_index):
            node.reject(operation, ConfigurationError("the configuration is changing"))
            return
        self._change = operation.token
        self._append(EntryType.CONFIGURATION, _changed(configurations.latest, operation.change).encode())
        self._update_peers()
        self._replicate()

    def _update_peers(self):
        node, previous = self._node, self._peers
        others = [server for server in node.configurations.latest if server.id != node.me.id]
        self._peers = {each.id: previous.pop(each.id, None) or Replicator(node, each, self._advance) for each in others}
        for removed in previous.values():
            removed.notify()


def _changed(configuration, change):
    servers, name = {server.id: server for server in configuration}, change.server_id
    match change.command:
        case ChangeCommand.ADD_VOTER:
            servers[name] = Server(name, change.address)
        case ChangeCommand.ADD_NONVOTER:
            servers.setdefault(name, Server(name, change.address, Suffrage.NONVOTER))
        case ChangeCommand.DEMOTE_VOTER if name in servers:
            servers[name] = Server(name, servers[name].address, Suffrage.NONVOTER)
        case ChangeCommand.REMOVE_SERVER:
            servers.pop(name, None)
    return Configuration(tuple(servers.values()))
