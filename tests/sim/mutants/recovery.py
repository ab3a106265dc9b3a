"""Bugs of a recovery with several survivors."""

from pyraft_lite.core import follower
from pyraft_lite.core.first_election import FirstElection
from pyraft_lite.runtime import bootstrap
from tests.sim.mutants.mutant import HistoryMutant, mutant


@mutant("R25", budget=300, kind=HistoryMutant)
def a_recovery_reuses_a_term(patch):
    """The term does not jump, although the first election waits."""
    patch.setattr(bootstrap, "recovered_term", lambda term, last_term, is_repeated: max(term, last_term))

    def is_pending(election):
        node = election._node
        return bool(node.me.cluster_id) and not any(each.disk_id for each in node.configurations.latest)

    patch.setattr(FirstElection, "is_pending", property(is_pending))
    patch.setattr(follower, "spans_recovery", lambda *_: True)


@mutant("R25", budget=300, kind=HistoryMutant)
def the_first_election_waits_for_nobody(patch):
    """A majority of the survivors elects a leader before the one with the most recent log has started."""
    patch.setattr(FirstElection, "await_voters", lambda *_: [])


@mutant("R25", budget=0)
def a_candidate_ignores_a_running_survivor(patch):
    """After its wait, a candidate ignores a better one that is still waiting."""
    patch.setattr(FirstElection, "note", lambda *_: None)


@mutant("R25", budget=0)
def a_late_survivor_runs_on(patch):
    """The only copy of acknowledged writes waits for a snapshot to overwrite it."""
    patch.setattr(follower, "spans_recovery", lambda *_: False)
