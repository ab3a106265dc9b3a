"""What the verdict concludes from the probes of the followers."""

from itertools import combinations
from random import Random

import pytest

from pyraft_lite.core.advice import CHECK_STALLS
from pyraft_lite.pb.private.raft_status_pb2 import Member
from pyraft_lite.status.links import Cut, count_lost_voters, find_stalled
from pyraft_lite.status.verdict import judge, judge_without_answer
from tests.status.test_verdict import member

WORKS = {"rounds": 3}
FAILS = {"rounds": 3, "failures": 3, "error": "no route"}
NO_ANSWER = {"error": "failed", "fault": {"cause": "NO_ANSWER"}}
LATE = {"error": "late", "fault": {"cause": "TIMEOUT"}}


def probing(name: str, **probes) -> Member:
    found = member(name)
    for target, fields in probes.items():
        found.node.probes.add(id=target, **fields)
    return found


@pytest.mark.parametrize(
    ("b", "c", "verdict"),
    [
        (probing("b", c=FAILS), probing("c", b=FAILS), "no failures: b and c cannot connect to each other (no route)"),
        (probing("b", c=FAILS), probing("c", b=WORKS), "no failures: b cannot connect to c (no route)"),
        (probing("b", c=WORKS), probing("c", b=FAILS), "no failures: c cannot connect to b (no route)"),
        pytest.param(probing("b", c=FAILS | {"failures": 2}), probing("c", b=WORKS), "healthy", id="lost packets"),
        pytest.param(probing("b", c=FAILS), probing("c", b={"rounds": 1}), "healthy", id="restarted"),
        pytest.param(probing("b", c=FAILS), member("c"), "healthy", id="Go"),
    ],
)
def test_a_link_between_followers_is_judged_once_both_have_probed_it(b, c, verdict):
    assert verdict in judge([member("a", "Leader"), b, c])[1]


def test_a_follower_that_stalls_is_not_blamed_on_a_firewall():
    members = [member("a", "Leader"), probing("b", c=FAILS), probing("c", b=FAILS | {"is_stalled": True})]
    assert judge(members)[1].endswith(f"b accepts connections from c, but does not answer on them; {CHECK_STALLS}")


def test_a_member_that_looks_down_but_accepts_connections_gets_a_remark():
    witness = probing("b", c=FAILS | {"is_stalled": True})
    _, verdict = judge([member("a", "Leader"), witness, Member(id="c", suffrage="Voter", **LATE | {"silence": 5})])
    assert verdict.endswith("5 s (it accepts connections, but does not answer); restart or replace it")
    assert find_stalled([witness, member("c")]) == set()
    assert find_stalled([probing("b", c=FAILS), Member(id="c", **LATE)]) == set()


def test_a_leader_that_stalls_is_not_blamed_on_a_firewall():
    members = [member("a", "Leader"), member("b"), member("c")]
    members[1].node.leader_error, members[1].node.leader_stalls = "the server does not respond", True
    assert judge(members)[1].endswith(f"b gets no answers from the leader; {CHECK_STALLS}")
    assert judge_without_answer("a:1", members[1:]).endswith(f"but does not answer b; {CHECK_STALLS}")


@pytest.mark.parametrize(
    ("error", "probes", "source", "is_cut"),
    [
        pytest.param(NO_ANSWER, WORKS, "a", True, id="reached since"),
        pytest.param({}, WORKS, "b", True, id="reports on itself"),
        pytest.param(NO_ANSWER, WORKS | {"age": 4.9}, "a", False, id="reached just before it failed"),
        pytest.param(NO_ANSWER, FAILS, "a", False, id="not reached"),
        pytest.param(NO_ANSWER, {}, "a", False, id="not probed"),
        pytest.param(LATE, WORKS, "a", False, id="accepts connections but hangs"),
    ],
)
def test_a_silent_member_is_cut_off_only_if_a_follower_still_reaches_it(error, probes, source, is_cut):
    _, verdict = judge([member("a", "Leader"), member("b", **error, silence=5), probing("c", b=probes)], source)
    assert ("b has been cut off from the leader a" in verdict) == is_cut
    assert ("restart" in verdict) != is_cut


@pytest.mark.parametrize("source", "ab")
@pytest.mark.parametrize(
    ("node", "verdict"),
    [
        ({"role": "Shutdown"}, "b is shut down; restart it"),
        ({"role": "New"}, "b has lost its disk; the leader replaces it"),
        ({"role": "New", "disk_hangs": True}, "b has a disk that hangs; restart or replace it"),
        ({"role": "Follower", "disk_hangs": True}, "b has a disk that hangs; restart or replace it"),
        ({"role": "Follower", "disk_full": True}, "b has a full disk; free space there"),
    ],
)
def test_a_silent_member_that_reports_a_defect_is_not_cut_off(source, node, verdict):
    silent = Member(id="b", suffrage="Voter", silence=5, node=node)
    assert judge([member("a", "Leader"), silent, probing("c", b=WORKS)], source)[1].endswith(f": {verdict}")


def test_beside_a_cut_link_the_advice_names_the_node_to_restart():
    members = [member("a", "Leader"), probing("b", c=FAILS), probing("c", b=FAILS), member("d")]
    dead = member("e", **NO_ANSWER, silence=5)
    assert "; restart or replace e; check the network" in judge([*members, dead])[1]


def test_a_follower_that_reaches_no_other_counts_once():
    assert count_lost_voters([Cut(name, "e", "", True) for name in "bcd"]) == 1


def test_the_voters_that_count_can_all_reach_each_other():
    random, followers = Random(0), "bcdefg"
    for _ in range(200):
        links = random.sample([*combinations(followers, 2)], random.randrange(16))
        lost = count_lost_voters([Cut(*link, "", True) for link in links])
        groups = combinations(followers, len(followers) - lost)
        assert any({*combinations(group, 2)}.isdisjoint(links) for group in groups)
