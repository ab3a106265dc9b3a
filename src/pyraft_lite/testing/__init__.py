"""Tools for testing replicated classes and state machines. ``docs/classes/testing.md`` is the guide."""

from pyraft_lite.sim import Profile as Profile
from pyraft_lite.sim import Read as Read
from pyraft_lite.sim import Report as Report
from pyraft_lite.sim import Simulation as Simulation
from pyraft_lite.sim import Violation as Violation
from pyraft_lite.sim import Workload as Workload
from pyraft_lite.sim import Write as Write
from pyraft_lite.sim import linearizability as _linearizability
from pyraft_lite.sim.faults import Kind as Kind
from pyraft_lite.sim.linearizability import ILLEGAL as ILLEGAL
from pyraft_lite.sim.linearizability import UNKNOWN as UNKNOWN
from pyraft_lite.sim.linearizability import Model as Model
from pyraft_lite.sim.linearizability import NotLinearizable as NotLinearizable
from pyraft_lite.sim.linearizability import Operation as Operation
from pyraft_lite.testing.checks import check_determinism, check_linearizability
from pyraft_lite.testing.cluster import LocalCluster
from pyraft_lite.testing.fsm_contract import check_fsm as check_fsm
from pyraft_lite.testing.processes import LocalClusterError as LocalClusterError
from pyraft_lite.testing.replay import check_replay as check_replay
from pyraft_lite.testing.simulation import simulate

check_history = _linearizability.check

# Add no names: in a program that uses `import *`, they could shadow its own, such as Model or Report.
__all__ = ["LocalCluster", "check_determinism", "check_linearizability", "simulate"]
