"""Bugs of clusters that form by themselves and replace lost disks."""

from collections.abc import Callable
from typing import Any

import pytest

from pyraft_lite.core import RawNode, recovery, voting
from pyraft_lite.core.configuration import Change, Server, majority_reached
from pyraft_lite.core.events import Receive
from pyraft_lite.core.follower import handle_append_entries
from pyraft_lite.core.formation import Formation
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.membership_changes import MembershipChanges
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    Peer,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
)
from pyraft_lite.core.own_membership import OwnMembership
from pyraft_lite.core.replication import Replication
from pyraft_lite.runtime import bootstrap
from tests.sim.mutants.identity import a_replacement_elects_a_lagging_voter
from tests.sim.mutants.mutant import mutant

# -- lost disks --------------------------------------------------------------------------------------------------------


@mutant("R22", profile="lost disks")
def an_answer_counts_for_the_lost_disk(patch: pytest.MonkeyPatch) -> None:
    """A new disk accepts requests to the lost one, and the leader counts its answers for that member."""
    original = OwnMembership.refuse_disk

    def refuse_disk(membership: OwnMembership, event: Receive) -> None:
        node = membership._node
        if isinstance(event.request, AppendEntriesRequest):
            handle_append_entries(node, event.rpc, event.request)
        else:
            original(membership, event)

    patch.setattr(OwnMembership, "refuse_disk", refuse_disk)
    patch.setattr(Replication, "_is_same_disk", lambda replication, peer, sender: True)


def _let_new_disks_vote(patch: pytest.MonkeyPatch, condition: Callable[[RawNode], bool]) -> None:
    original = OwnMembership.refuse_disk

    def refuse_disk(membership: OwnMembership, event: Receive) -> None:
        node = membership._node
        match event.request:
            case RequestVoteRequest() if condition(node):
                voting.handle_vote(node, event.rpc, event.request, names_disk=True)
            case RequestPreVoteRequest() if condition(node):
                voting.handle_pre_vote(node, event.rpc, event.request, names_disk=True)
            case _:
                original(membership, event)

    patch.setattr(OwnMembership, "refuse_disk", refuse_disk)


@mutant("R22", budget=150, profile="lost disks")
def a_new_disk_votes_when_it_has_a_log(patch: pytest.MonkeyPatch) -> None:
    """A node with a new disk votes in the name of the lost one as soon as it has an entry."""
    a_replacement_elects_a_lagging_voter.patch(patch)
    _let_new_disks_vote(patch, lambda node: node.log.last_index > 0)


@mutant("R22", budget=0)
def a_new_disk_votes_when_its_log_shows_a_promotion(patch: pytest.MonkeyPatch) -> None:
    """A node with a new disk votes as soon as its log shows that it was no voter and became one. That may have been an
    earlier disk."""
    a_replacement_elects_a_lagging_voter.patch(patch)

    def has_promotion(node: RawNode) -> bool:
        members = [item.get(node.me.id) for _, item in node.configurations._history if item]
        return bool(members) and None not in members and [x.is_voter for x in members if x][-2:] == [False, True]

    _let_new_disks_vote(patch, has_promotion)


@mutant("R22", profile="formation")
def a_node_votes_only_if_it_knows_that_it_may(patch: pytest.MonkeyPatch) -> None:
    """A node refuses its vote until its own configuration names its disk as a voter's. The candidate may have a newer
    one, which cannot be committed without this vote."""
    original = voting._refusal_of_election

    def refusal(node: RawNode, *arguments: Any, **options: Any) -> str:
        return original(node, *arguments, **options) or (
            "" if node.own_membership.may_vote_in(node.configurations.latest) else "we are no voter"
        )

    patch.setattr(voting, "_refusal_of_election", refusal)


@mutant("R23", budget=0)
def a_lost_disk_is_replaced_in_one_change(patch: pytest.MonkeyPatch) -> None:
    """The vote passes from the old disk to the new one at once, so majorities before and after need not overlap."""
    patch.setattr(Change, "replaces_disk", lambda change, current: False)


@mutant("R23", "R12", budget=0)
def a_lost_disk_is_demoted_without_a_quorum(patch: pytest.MonkeyPatch) -> None:
    """The answers of a new disk keep a leader without a quorum in office, so that it appends the demotion."""

    def lease_end(leader: Leader) -> float:
        node, peers = leader.node, leader.replication.peers
        voters = node.configurations.latest.voters
        heard = [node.now if voter.id == node.me.id else peers[voter.id].heard for voter in voters]
        return majority_reached(heard) + node.settings.quorum_timeout

    patch.setattr(Leader, "_quorum_deadline", lease_end)
    patch.setattr(Leader, "can_commit", lambda leader, configuration, without="": True)


@mutant("R22", "R21", profile="upgrades")
def disks_are_never_recorded(patch: pytest.MonkeyPatch) -> None:
    """The leader adds neither disks nor an id to a configuration that an earlier version wrote."""
    patch.setattr(MembershipChanges, "_complete", lambda membership, latest: latest)


@mutant("R21", budget=0)
def an_uncommitted_cluster_id_counts(patch: pytest.MonkeyPatch) -> None:
    """A node belongs to the cluster of its latest configuration, though the next leader may have chosen another id."""

    def adopt(node: RawNode) -> None:
        node.me = node.me._replace(cluster_id=node.configurations.latest.cluster_id)

    patch.setattr(RawNode, "adopt_cluster", adopt)


# -- first starts ------------------------------------------------------------------------------------------------------


@mutant("R24", budget=150, profile="formation")
def a_node_with_a_log_does_not_ask_to_join(patch: pytest.MonkeyPatch) -> None:
    """A node that was stopped while it joined does not continue after its next start."""
    original = RawNode.__init__

    def start(node: RawNode, *arguments: Any, **options: Any) -> None:
        original(node, *arguments, **options)
        if node.log.last_index:
            node.own_membership.formation = None

    patch.setattr(RawNode, "__init__", start)


@mutant("R24", profile="formation")
def a_new_node_joins_only_nodes_with_its_own_list(patch: pytest.MonkeyPatch) -> None:
    """A new node waits until all listed nodes were started with the same list, though a cluster exists."""
    original = Formation._decide

    def decide(formation: Formation) -> None:
        if all(set(answer.nodes) == set(formation.nodes) for answer in formation._answers.values()):
            original(formation)

    patch.setattr(Formation, "_decide", decide)


@mutant("R24", budget=0)
def only_the_calls_of_a_leader_count(patch: pytest.MonkeyPatch) -> None:
    """Empty nodes begin a cluster although members of another one, which has no leader, ask them for votes."""
    original = RawNode._receive

    def receive(node: RawNode, event: Receive) -> None:
        called_at = node.own_membership._called_at
        original(node, event)
        if isinstance(event.request, RequestVoteRequest | RequestPreVoteRequest):
            node.own_membership._called_at = called_at

    patch.setattr(RawNode, "_receive", receive)


@mutant("R24", budget=0)
def the_first_node_begins_alone(patch: pytest.MonkeyPatch) -> None:
    """The first configuration holds the first node alone, so one disk has all acknowledged writes until others join."""
    original = OwnMembership.begin_cluster

    def begin_cluster(membership: OwnMembership, servers: tuple[Server, ...]) -> None:
        original(membership, tuple(server for server in servers if server.id == membership._node.me.id))

    patch.setattr(OwnMembership, "begin_cluster", begin_cluster)


@mutant("R24", budget=0)
def nodes_without_a_quorum_say_nothing(patch: pytest.MonkeyPatch) -> None:
    """Voters do not tell a candidate that they have lost their disks, so no log names the way out."""
    original = RawNode.respond

    def respond(node: RawNode, rpc: Any, response: Any, **options: Any) -> None:
        if isinstance(response, RequestPreVoteResponse) and response.lost_disk:
            response = RequestPreVoteResponse(response.term, False)
        original(node, rpc, response, **options)

    patch.setattr(RawNode, "respond", respond)


# -- removal -----------------------------------------------------------------------------------------------------------


@mutant("R12", "R24", budget=0)
def a_removed_node_joins_again(patch: pytest.MonkeyPatch) -> None:
    """A node does not store that it was a member. So after its removal and a restart, it joins like a new one."""

    patch.setattr(RawNode, "remember_joining", lambda node: None)


@mutant("R12", "R23", budget=0)
def a_replaced_disk_is_taken_for_a_removal(patch: pytest.MonkeyPatch) -> None:
    """A node that returns with its earlier disk believes that it was removed, although the leader replaces disks."""
    patch.setattr(Peer, "is_removed_by", lambda peer, members: members.names(peer.id, peer.disk_id) is None)


# -- recovery ----------------------------------------------------------------------------------------------------------


@mutant("R25", budget=0)
def a_recovered_cluster_keeps_its_id(patch: pytest.MonkeyPatch) -> None:
    """Nodes that were recovered with peers.json still accept requests of those that were only unreachable."""
    patch.setattr(bootstrap, "recovered_id", lambda cluster_id, members, rng: cluster_id)


@mutant("R25", budget=0)
def a_recovery_forgets_that_it_began(patch: pytest.MonkeyPatch) -> None:
    """A node that repeats its recovery derives another id than the other nodes."""
    patch.setattr(bootstrap, "begin_recovery", lambda latest, end, cluster_id: recovery.Recovery(end, cluster_id))
