"""Seeds that reach rare cases. They need unchanged runs, so no fixture such as ``short_runs`` may apply here."""

from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from pyraft_lite.core.effects import SendSnapshot
from pyraft_lite.sim import Simulation
from tests.support.sim.go.cluster import GoCluster
from tests.support.sim.replicas import run_replicas


def count_withheld_snapshots(seed):
    return run_replicas(seed).counts["withheld snapshot"]


@pytest.mark.parametrize("seed", [4194143356, 2135386796], ids=["even split", "restarted successor"])
def test_a_withheld_snapshot_may_wait_for_an_operator(seed):
    # A thread that an earlier test has left would share the simulation's random numbers.
    with ProcessPoolExecutor(1, get_context("spawn")) as new_process:
        assert new_process.submit(count_withheld_snapshots, seed).result()


def test_a_rejection_that_a_delayed_append_outdates_may_cause_a_snapshot():
    assert GoCluster(1733876763).run().acknowledged


def test_a_transfer_may_elect_a_go_nonvoter():
    assert GoCluster(1338103347).run().acknowledged


def test_a_go_leader_keeps_its_vote_while_a_new_voter_is_empty():
    assert GoCluster(1338106724).run().acknowledged


# Seed 81 needs both halves of may_have_empty_node.
@pytest.mark.parametrize("seed", [81, 461591944, 461595601])
def test_a_go_node_that_joins_other_go_nodes_gets_no_snapshot(seed):
    snapshots = []
    cluster = GoCluster(seed, observer=lambda step: snapshots.extend(step.effects_of(SendSnapshot)))
    assert cluster.run().faults["replacement by Go"]
    assert not snapshots


def test_a_quorum_that_needs_a_waiting_go_node_needs_an_operator():
    assert Simulation(3870293562).run().acknowledged
