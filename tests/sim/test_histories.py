"""Simulated histories pass, repeat, and excuse only what the manual does."""

import pytest

from pyraft_lite.sim import Violation
from tests.support.sim.histories.history import History
from tests.support.sim.histories.limits import GO_STRANGER
from tests.support.sizes import size


@pytest.mark.parametrize("seed", range(size(8, 100)))
def test_a_history_keeps_the_promises(seed):
    report = History(seed).run()
    assert report.acknowledged or report.exemptions


@pytest.mark.parametrize(
    "seed",
    [1591177148, 2100310193, 4280822693, 2411367774],
    ids=["restarting survivor", "brief leader", "borrowed address", "removal at a borrowed address"],
)
def test_a_rare_history_needs_no_exemption(seed):
    assert History(seed).run().exemptions == {}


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
