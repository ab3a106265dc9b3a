"""Bugs that show only in a cluster with nodes of hashicorp/raft."""

from functools import partial

import pytest

from pyraft_lite.core import raw_node, replication, voting
from pyraft_lite.core.replication import Replication
from tests.sim.mutants.mutant import Mutant, edit, mutant
from tests.support.sim.go.cluster import GoCluster


class GoMutant(Mutant):
    """A bug that the profile ``go`` must find."""

    __slots__ = ()
    seed_takes = 0.3

    def run(self, seed: int) -> None:
        GoCluster(seed).run()


go_mutant = partial(mutant, kind=GoMutant)

LIMITED_COMMIT = "min(node.commit_index, last_index) if peer.may_be_go"


@go_mutant("R6")
def a_go_follower_gets_the_whole_commit_index(patch: pytest.MonkeyPatch) -> None:
    """It applies the uncommitted entries of a previous leader."""
    edit(patch, Replication, "_send_append", LIMITED_COMMIT, "node.commit_index if peer.may_be_go")


@go_mutant("R6")
def a_recorded_disk_rules_out_go(patch: pytest.MonkeyPatch) -> None:
    """The leader mistakes a Go node for the member that it has replaced."""
    edit(
        patch, Replication, "_note_implementation", "not sender.disk_id", "not (sender.disk_id or peer.server.disk_id)"
    )


@go_mutant("R8")
def the_search_of_a_go_follower_doubles_its_steps(patch: pytest.MonkeyPatch) -> None:
    """The leader jumps over the few positions that the follower accepts."""
    edit(patch, replication, "continue_search", "rejected_index - 1", "rejected_index - (end - rejected_index + 1)")


@go_mutant("R15")
def a_go_follower_gets_a_snapshot_within_its_log(patch: pytest.MonkeyPatch) -> None:
    """The follower keeps its conflicting entries, and gets the same snapshot again."""
    edit(patch, Replication, "_send_snapshot_to_go", "node.log.snapshot_index > search.end", "node.snapshot")


@go_mutant("R15", budget=100)
def the_search_of_a_go_follower_ignores_lost_responses(patch: pytest.MonkeyPatch) -> None:
    """The search begins at the match index, which the follower has compacted after it stored more entries."""
    edit(patch, replication, "continue_search", "min(end, last_index)", "rejected_index")


@go_mutant("R15")
def no_snapshot_is_taken_for_a_waiting_go_follower(patch: pytest.MonkeyPatch) -> None:
    """The follower waits until the leader takes a snapshot for a different reason."""
    edit(patch, Replication, "_send_snapshot_to_go", "node.emit(TakeSnapshot(search.end + 1))", "pass")


@go_mutant("R2")
def the_echoed_term_of_a_pre_vote_is_adopted(patch: pytest.MonkeyPatch) -> None:
    """A candidate that Go rejects raises its term, and deposes the leader."""
    edit(patch, raw_node, "_term_of", "response.granted or may_be_echo", "response.granted")


@go_mutant("R2", budget=100)
def a_pre_vote_that_go_rejects_never_raises_the_term(patch: pytest.MonkeyPatch) -> None:
    """The only node that can win keeps asking for a term that has passed."""
    edit(patch, raw_node, "_term_of", " and response.term <= own_term + 1", "")


@go_mutant("R2", budget=150)
def a_vote_rules_out_the_pre_vote_of_a_go_candidate(patch: pytest.MonkeyPatch) -> None:
    """The candidate never learns the current term, although only it can win."""
    edit(patch, voting, "_term_refusal", "not candidate.disk_id", "False")
