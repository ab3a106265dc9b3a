"""Simulated histories pass, repeat, and excuse only what the manual does."""

import pytest

from pyraft_lite.sim import Violation
from tests.support.sim.histories.history import History
from tests.support.sim.histories.limits import FOLLOWED_MEMBER, GO_STRANGER
from tests.support.sizes import size

SILENT_SURVIVORS = 1591177148, 2100310193
"""Faults outlast the wait of a first election. The most recent survivor leads briefly, but is down when it ends."""


@pytest.mark.parametrize("seed", [*range(size(8, 100)), *SILENT_SURVIVORS])
def test_a_history_keeps_the_promises(seed):
    report = History(seed).run()
    assert report.acknowledged or report.exemptions


def test_a_candidate_that_has_not_waited_excuses_no_loss():
    """In this seed, the most recent survivor is silent at an election, long after the recovery."""
    excused = set()

    def note_excused_entries(step):
        survivors = step.node.simulation._survivors
        if survivors:
            excused.add(survivors.last_held - survivors.must_keep)

    History(98, observer=note_excused_entries).run()
    assert excused == {0}


def test_a_go_node_at_a_followed_address_hides_a_replacement():
    assert History(4280822693).run().exemptions == {FOLLOWED_MEMBER: 1}


def test_a_seed_determines_its_recoveries():
    seed = next(each for each in range(100) if History(each)._events.count("recover") == 1)
    assert History(seed).run() == History(seed).run()


def test_only_a_limit_that_was_reached_excuses_a_violation():
    def lose_a_write(_):
        raise Violation("AcknowledgedWrites", "lost")

    with pytest.raises(Violation):
        History(0, observer=lose_a_write).run()
    history = History(0, observer=lose_a_write)
    history.limits.reached[GO_STRANGER] = 0
    assert history.run().exemptions == {GO_STRANGER: 1}
