"""The rule for who should lead a service, over all pairs of conditions (G27)."""

from itertools import product

import pytest

from pyraft_lite.node.services.trouble import add_trouble
from pyraft_lite.pb.private.raft_status_pb2 import ClusterResponse, NodeResponse
from pyraft_lite.status.leadership import Condition, condition_of, is_trusted, should_ask, should_yield

LOW, FLOOR = {"low_space": True}, {"low_space": True, "below_floor": True}
PENDING = {"revisions": {"pending": "2"}}
STATUSES = {
    "healthy": NodeResponse(),
    "stuck": NodeResponse(busy={"is_stuck": True}),
    "low": NodeResponse(trouble=LOW),
    "floor": NodeResponse(trouble=FLOOR),
    "full": NodeResponse(trouble=FLOOR, disk_full=True),
    "corrupt": NodeResponse(trouble={"is_corrupt": True}),
    "minority": NodeResponse(findings={"outcome": "different"}),
    "pending": NodeResponse(trouble=PENDING),
    "pending+low": NodeResponse(trouble=PENDING | LOW),
    "pending+floor": NodeResponse(trouble=PENDING | FLOOR),
    "pending+split": NodeResponse(trouble=PENDING, findings={"outcome": "different"}),
    "failed": NodeResponse(trouble={"revisions": {"pending": "2", "error": "KeyError"}}),
}

# For each leader: the voters to which it yields, and those that ask it for the leadership.
TABLE = {
    "healthy": ("", "pending pending+low"),
    "stuck": ("", "pending pending+low"),
    "low": ("", "pending pending+low"),
    "floor": ("healthy pending", "pending"),
    "full": ("healthy pending", "pending pending+low"),
    "corrupt": ("healthy low pending pending+low", "pending pending+low"),
    "minority": ("healthy low pending pending+low", "pending pending+low"),
    "pending": ("", ""),
    "pending+low": ("floor", ""),
    "pending+floor": ("healthy low floor pending", "pending"),
    "pending+split": ("", ""),
    "failed": ("healthy low floor pending pending+low", "pending pending+low"),
}


def condition(name, beside):
    return condition_of(STATUSES[name], [STATUSES[beside]])._replace(is_in_minority=name == "minority")


@pytest.mark.parametrize("leader", STATUSES)
def test_each_leader_yields_to_and_is_asked_by_the_right_voters(leader):
    yields = [x for x in STATUSES if should_yield(condition(leader, x), condition(x, leader), is_trusted=True)]
    asks = [x for x in STATUSES if should_ask(condition(x, leader), condition(leader, x))]
    assert (" ".join(yields), " ".join(asks)) == TABLE[leader]


def test_no_two_nodes_yield_to_each_other():
    def moves(leader, voter):
        return should_yield(leader, voter, is_trusted=True) or should_ask(voter, leader)

    conditions = [Condition(*facts) for facts in product([False, True], repeat=len(Condition._fields))]
    for first, second in product(conditions, repeat=2):
        assert not (moves(first, second) and moves(second, first))


@pytest.mark.parametrize(
    ("equal_index", "uptime", "yields"), [(7, 9, True), (0, 9, True), (6, 9, False), (7, 1, False)]
)
def test_a_leader_in_the_minority_needs_a_voter_that_was_equal_and_predates_a_deploy(equal_index, uptime, yields):
    voter = NodeResponse(findings={"rounds": {"equal_index": equal_index, "uptime": uptime}})
    trust = is_trusted(voter, differs_at=7, least_uptime=5)
    assert should_yield(condition("minority", "healthy"), Condition(), is_trusted=trust) == yields
    assert should_yield(Condition(has_diverged=True, is_corrupt=True), Condition(), is_trusted=trust)


def test_no_voter_asks_while_most_disks_are_full():
    assert not should_ask(condition("pending", "full"), condition("full", "pending"), can_commit=False)


@pytest.mark.parametrize(("lag", "health"), [(0, ClusterResponse.DEGRADED), (500_000, ClusterResponse.UNAVAILABLE)])
def test_a_failed_revision_is_an_outage_while_the_only_successor_lags(lag, health):
    status = ClusterResponse(health=ClusterResponse.DEGRADED)
    failed = {"revisions": {"pending": "r2", "error": "IntegrityError"}}
    status.members.add(id="a", suffrage="Voter", node=NodeResponse(role="Leader", trouble=failed))
    status.members.add(id="b", suffrage="Voter", node=NodeResponse(role="Follower"), lag=lag)
    add_trouble(status)
    assert status.health == health
