"""Bugs that let a replacement, a stranger or a clone take a member's place."""

from pyraft_lite.core import RawNode, follower, identity, raw_node, voting
from pyraft_lite.core.candidate import Candidate
from pyraft_lite.core.clones import CloneCheck
from pyraft_lite.core.membership_changes import MembershipChanges
from pyraft_lite.core.own_membership import OwnMembership
from pyraft_lite.core.replication import Replication
from tests.sim.mutants.mutant import HistoryMutant, edit, mutant


@mutant("R22", budget=300, kind=HistoryMutant)
def a_replacement_campaigns_on_an_old_configuration(patch):
    """An empty node takes an earlier holder of its id for itself."""
    patch.setattr(RawNode, "set_catching_up", lambda *_: None)


@mutant("R22", budget=0)
def a_restart_ends_the_catching_up(patch):
    """The catch-up flag is not stored."""
    patch.setattr(RawNode, "set_catching_up", lambda node, value: setattr(node, "is_catching_up", value))


@mutant("R22", budget=0)
def the_commit_index_alone_ends_the_catching_up(patch):
    """A node believes a new leader that knows no commit index yet."""
    edit(patch, OwnMembership, "note_progress", "node.log.last_term == node.term", "True")


@mutant("R22", budget=0)
def the_term_alone_ends_the_catching_up(patch):
    """Any entry of the current term makes a node believe that it is current."""
    edit(patch, OwnMembership, "note_progress", "node.leader_commit", "0")


@mutant("R22", budget=0)
def a_snapshot_is_stored_before_the_flag(patch):
    """A crash can leave an old configuration without the flag."""
    edit(patch, RawNode, "receive_snapshot", "self.is_catching_up", "False")


@mutant("R22", budget=0)
def a_replacement_elects_a_lagging_voter(patch):
    """A node with half of the log votes for a candidate that lacks committed entries."""
    edit(patch, voting, "_refusal_of_election", "node.is_catching_up", "False")


@mutant("R22", budget=0)
def a_replacement_obeys_every_cluster_that_found_it_empty(patch):
    """A node mixes the entries of two clusters."""
    edit(patch, OwnMembership, "was_found_only_by", "== {sender.cluster_id}", ">= {sender.cluster_id}")


@mutant("R22", budget=0)
def a_replacement_leaves_its_leader_for_a_different_cluster(patch):
    """A node whose data has no cluster id yet follows any caller."""
    edit(patch, identity, "is_foreign", "sender.is_foreign_to(node.leader)", "False")


@mutant("R24", budget=0)
def a_snapshot_does_not_end_the_formation(patch):
    """A node that has joined through a snapshot keeps polling."""
    edit(patch, raw_node, "snapshot_received", "node.own_membership.check()", "pass")


@mutant("R23", budget=300, kind=HistoryMutant)
def a_returning_id_is_promoted_forever(patch):
    """The leader expects the disk that an id had before its removal."""
    patch.setattr(MembershipChanges, "_forget_previous_disk", lambda *_: None)


@mutant("R22", budget=0)
def a_new_disk_inherits_the_progress_of_a_go_node(patch):
    """The leader records an empty disk, since its predecessor had all entries."""
    edit(patch, Replication, "_is_same_disk", "not peer.match", "True")
    edit(patch, Replication, "_note_implementation", "if peer.match:", "if False:")


@mutant("R30", budget=300, kind=HistoryMutant)
def a_stranger_counts(patch):
    """Any node counts for the voter with an unknown disk at whose address it runs."""
    patch.setattr(identity, "_may_be_mistyped", lambda _node, asked, _sender: not asked.disk_id)
    an_empty_stranger_counts.patch(patch)


@mutant("R30", budget=0)
def an_empty_stranger_counts(patch):
    """In a cluster from Go, an empty node passes for a member with a mistyped id."""
    patch.setattr(identity, "_is_empty", lambda _: False)


@mutant("R30", budget=0)
def a_stranger_acknowledges_a_snapshot(patch):
    """The leader does not check who has stored a snapshot."""
    edit(patch, Replication, "handle_response", "Acknowledgment", "AppendEntriesResponse")


@mutant("R30", budget=0)
def a_node_at_two_addresses_votes_twice(patch):
    """A candidate does not remember who has voted."""
    edit(patch, Candidate, "_credit_sender", "sender.id in self._senders", "False")


@mutant("R30", budget=0)
def a_stranger_removes_a_member(patch):
    """A node believes any cluster that does not list it."""
    patch.setattr(identity, "is_unlisted", lambda *_: False)


@mutant("R30", budget=0)
def a_stranger_reports_a_lost_disk(patch):
    """A candidate advises a recovery because different nodes answer."""
    edit(patch, Candidate, "rpc_response", "and is_member", "")


@mutant("R30", budget=0)
def any_leader_without_a_cluster_id_is_obeyed(patch):
    """A Go cluster takes over the node at the address of a lost member."""
    patch.setattr(identity, "_knows_its_members", lambda _: False)


@mutant("R30", budget=0)
def a_snapshot_for_a_different_node_is_installed(patch):
    """A Go cluster overwrites a node that has no leader at that moment."""
    patch.setattr(identity, "_is_for_different_node", lambda *_: False)


@mutant("R27", budget=0)
def a_clone_runs(patch):
    """A node does not ask who answers at its own address."""
    patch.setattr(CloneCheck, "ask", lambda _: None)


@mutant("R7", budget=0)
def a_compacted_entry_matches_any_term(patch):
    """A follower continues its state with the log of a leader that lacks a part of it."""
    edit(patch, follower, "_contradiction", "ours is None", "False")


@mutant("R30", budget=0)
def a_vote_counts_for_the_address(patch):
    """A member at the address of another votes for both."""
    patch.setattr(Candidate, "_credit_sender", lambda self, asked, _: self._count_vote(asked.id))


@mutant("R30", budget=300, kind=HistoryMutant)
def a_moved_member_acknowledges_twice(patch):
    """A member at the address of a voter with an unknown disk counts for both."""
    edit(patch, identity, "acknowledges_for", "sender.id == asked.id", "sender.id == asked.id or not asked.disk_id")
    a_stand_in_is_not_forgotten.patch(patch)


@mutant("R30", budget=0)
def a_stand_in_is_not_forgotten(patch):
    """A voter counts at the address of another, and also at its own."""
    patch.setattr(identity, "stood_in_for", lambda *_: [])


@mutant("R30", budget=0)
def a_go_node_counts_for_a_followed_member(patch):
    """A node without an id counts for itself, and for a member that once ran at its address."""
    patch.setattr(identity, "_is_followed", lambda *_: False)
