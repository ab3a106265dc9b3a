"""Bugs in the choice of the log's time. Each breaks R32."""

import pytest

from pyraft_lite.core.clock import Clock
from tests.sim.mutants.divergence import found_by
from tests.support.sim.clocks import run_clocks


@found_by(run_clocks, "R32", budget=20)
def a_leader_trusts_its_own_clock(patch: pytest.MonkeyPatch) -> None:
    """A fast clock expires keys and leases, and a slow one prolongs them."""
    patch.setattr(Clock, "adjust", lambda clock: setattr(clock, "epoch", clock._node.epoch))
