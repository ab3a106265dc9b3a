"""Tools for testing replicated classes. ``docs/testing.md`` is the guide."""

from pyraft_lite.testing.checks import check_determinism, check_linearizability
from pyraft_lite.testing.cluster import LocalCluster
from pyraft_lite.testing.simulation import simulate

__all__ = ["LocalCluster", "check_determinism", "check_linearizability", "simulate"]
