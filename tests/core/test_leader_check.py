"""An empty node follows only a leader that its list does not contradict (R24)."""

from dataclasses import replace

import pytest

from pyraft_lite.core.errors import RaftError
from pyraft_lite.core.events import Form
from pyraft_lite.core.identity import MAX_CALL_GAP_SECONDS
from pyraft_lite.core.leader_check import GRACE_PERIOD_SECONDS
from pyraft_lite.core.messages import AppendEntriesRequest, IntroduceRequest, IntroduceResponse
from tests.core.driver import Node, members, peer, with_disk, with_disks

LEADER = with_disk("L")._replace(cluster_id="ours")
GO = "hashicorp/raft"
EMPTY = IntroduceResponse(with_disk("B"))


def member(cluster_id, voters="BL"):
    configuration = replace(with_disks(voters), cluster_id=cluster_id)
    return IntroduceResponse(with_disk("B")._replace(cluster_id=cluster_id), configuration=configuration)


def leading(voters, *former_addresses):
    return IntroduceResponse(LEADER, configuration=with_disks(voters), former_addresses=former_addresses)


def follows(node, answers, leader=LEADER, after=0.0):
    """Lets the leader call twice, and the nodes answer in between. Those without an answer are down."""
    node.tick(after)
    for _ in range(2):
        response = node.answers.get(node.receive(AppendEntriesRequest(5, leader)))
        for send, _ in node.sent(IntroduceRequest):
            answer = answers.get(send.to.address)
            if isinstance(answer, IntroduceResponse):
                node.answer(send, answer)
            else:
                node.fail(send, unsupported=answer == GO)
    assert isinstance(response, RaftError) == (node.core.leader is None)
    return node.core.leader == leader


def empty_node(*listed, may_begin=False):
    node = Node(term=0, disk_id="new")
    node.step(Form(listed, may_begin))
    return node


CASES = {
    "a listed member of its cluster": ({"b:1": member("ours")}, True, True),
    "a member that is down": ({"l:1": leading("ABL")}, True, True),
    "a member that has lost its disk too": ({"b:1": EMPTY, "l:1": leading("ABL")}, True, True),
    "a member of a different cluster": ({"b:1": member("theirs", "B"), "l:1": leading("AL")}, False, False),
    "the same, at a member's address": ({"b:1": member("theirs", "B"), "l:1": leading("ABL")}, False, False),
    "an empty node of a new cluster": ({"b:1": EMPTY, "l:1": leading("AL")}, False, False),
    "a stale list": ({"l:1": leading("AL")}, False, True),
    "a leader that cannot be reached": ({}, False, True),
    "a stranger at the leader's address": ({"l:1": member("ours", "AB")}, False, True),
}


@pytest.mark.parametrize(("answers", "at_once", "later"), CASES.values(), ids=CASES)
@pytest.mark.essential
def test_the_listed_node_decides(answers, at_once, later):
    node = empty_node("b:1")
    assert follows(node, answers) == at_once
    assert follows(node, answers, after=GRACE_PERIOD_SECONDS) == later


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        (GO, True),
        (EMPTY, True),
        (IntroduceResponse(with_disk("B"), configuration=members("BL")), True),
        (member("theirs", "B"), False),
    ],
)
def test_a_go_leader_is_refused_only_by_a_member_of_a_different_cluster(listed, expected):
    assert follows(empty_node("b:1"), {"b:1": listed, "l:1": GO}, peer("L")) == expected


@pytest.mark.parametrize("listed", [(), ("l:1", "b:1")])
def test_a_node_without_a_list_or_with_the_leader_in_it_follows_at_once(listed):
    node = empty_node(*listed)
    assert node.ask(AppendEntriesRequest(5, LEADER)).success


def test_a_refusal_outlasts_the_listed_node_and_says_why():
    node = empty_node("b:1")
    assert not follows(node, {"b:1": EMPTY, "l:1": leading("AL")})
    assert not follows(node, {"l:1": leading("AL")}, after=GRACE_PERIOD_SECONDS)
    assert "not in the cluster of l:1, such as b:1" in node.refusal(AppendEntriesRequest(5, LEADER))
    assert not node.core.term


def test_a_refusal_holds_for_the_next_leader_of_that_cluster():
    node = empty_node("b:1")
    assert not follows(node, {"b:1": EMPTY, "l:1": leading("ALM")})
    node.tick(GRACE_PERIOD_SECONDS)
    assert "not in the cluster of m:1" in node.refusal(AppendEntriesRequest(6, LEADER._replace(id="M", address="m:1")))


def test_a_stale_list_does_not_delay_a_later_leader():
    node = empty_node("b:1")
    assert follows(node, {"l:1": leading("L")}, after=GRACE_PERIOD_SECONDS)


PEERS_CASES = {
    "a peer that has not started": ({"l:1": leading("AL")}, False),
    "the same, and a leader that cannot be reached": ({}, False),
    "an empty peer, and a leader that cannot be reached": ({"b:1": EMPTY}, False),
    "a peer that is a former member": ({"l:1": leading("AL", "b:1")}, True),
    "a new node at a former member's address": ({"b:1": EMPTY, "l:1": leading("AL", "b:1")}, False),
    "a member that is down": ({"l:1": leading("ABL")}, True),
    "a Go leader": ({"l:1": GO}, True),
}


@pytest.mark.parametrize(("answers", "expected"), PEERS_CASES.values(), ids=PEERS_CASES)
def test_a_node_with_peers_needs_evidence_however_long_it_waits(answers, expected):
    node = empty_node("a:1", "b:1", may_begin=True)
    follows(node, answers)
    assert follows(node, answers, after=100 * GRACE_PERIOD_SECONDS) == expected


def test_a_rejection_is_reported_until_the_leader_stops_calling_or_is_confirmed():
    node = empty_node("b:1")
    check = node.core.own_membership.formation.check
    assert not follows(node, {"b:1": EMPTY, "l:1": leading("AL")})
    assert check.rejected_leader(node.now) == "l:1"
    assert not check.rejected_leader(node.now + MAX_CALL_GAP_SECONDS)
    assert follows(node, {"b:1": member("ours")}, after=1)
    assert not check.rejected_leader(node.now)
