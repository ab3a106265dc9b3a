"""Makes the fixtures of simulations available in this folder."""

from tests.support.sim.fixtures import short_runs  # noqa: F401
