"""Bugs of a recovery with several survivors."""

from pyraft_lite.core import follower
from pyraft_lite.core.first_election import FirstElection
from tests.sim.mutants.mutant import mutant


@mutant("R25", budget=0)
def the_first_election_waits_for_nobody(patch):
    """A majority of the survivors elects a leader before the one with the most recent log has started."""
    patch.setattr(FirstElection, "await_voters", lambda *_: [])


@mutant("R25", budget=0)
def a_candidate_outvotes_a_running_survivor(patch):
    """After its wait, a candidate ignores a better one that is still waiting."""
    patch.setattr(FirstElection, "note", lambda *_: None)


@mutant("R25", budget=0)
def a_late_survivor_runs_on(patch):
    """The only copy of acknowledged writes waits for a snapshot to overwrite it."""
    patch.setattr(follower, "spans_recovery", lambda *_: False)
