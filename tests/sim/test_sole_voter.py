"""The only voter skips its election timeout (R1), but not the waits that protect a guarantee."""

from dataclasses import replace

import pytest

from pyraft_lite.core import State
from pyraft_lite.core.configuration import ChangeCommand
from tests.sim.mutants import moves, reads
from tests.support.sim.steering import SETTINGS, Cluster


def a_copy_of_the_only_voter_starts(seed):
    cluster = Cluster(seed, voters=1)
    (original,) = cluster.wait_for_leader()
    copy = original.copy()
    cluster.start(copy)
    cluster.must_not("the copy leads", lambda: copy.core.state is State.LEADER)
    assert copy.core.state is State.SHUTDOWN
    cluster.end()


def the_remaining_voter_restarts_while_the_leader_leaves(seed):
    """The leader does not learn that its removal has been stored, so it serves reads until its lease expires."""
    cluster = Cluster(seed, voters=2, settings=replace(SETTINGS, lease_reads=True))
    leaving, remaining = cluster.wait_for_leader()
    cluster.change(ChangeCommand.REMOVE_SERVER, leaving)
    cluster.wait(lambda: remaining.core.own_membership.is_sole_voter)
    cluster.cut(leaving)
    cluster.wait(lambda: remaining.disk.last_index() >= remaining.core.configurations.latest_index)
    cluster.stop(remaining)
    cluster.start(remaining)
    assert has_lease(leaving)
    cluster.must_not("a node leads during the lease", lambda: cluster.leader is remaining and has_lease(leaving))
    assert cluster.leader is remaining


def has_lease(node):
    return node.core.state is State.LEADER and node.core.role.lease_holds()


@pytest.mark.parametrize(
    ("trace", "bug"),
    [
        (a_copy_of_the_only_voter_starts, moves.a_sole_voter_campaigns_during_its_check),
        (the_remaining_voter_restarts_while_the_leader_leaves, reads.a_sole_voter_disregards_the_lease),
    ],
)
def test_the_trace_fails_only_with_the_bug(trace, bug):
    trace(0)
    with bug.put_back():
        assert bug.is_shown_by(0, trace)
