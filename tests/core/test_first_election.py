"""After a recovery, the most recent log wins, and a survivor that comes too late stops (R25)."""

import pytest

from pyraft_lite.core import Settings
from pyraft_lite.core.effects import LogMessage, ReceiveSnapshot, Stopped
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    InstallSnapshotRequest,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
)
from pyraft_lite.core.recovery import TERM_JUMP
from tests.core.driver import Node, commands, follower, members, peer, snapshot_of
from tests.sim.mutants import recovery as bugs

TERM = TERM_JUMP + 2


def seconds_until_election(node, grants, rival="", rival_stops_at=1000):
    """The other voters refuse. A rival campaigns with a longer log."""
    start, logged = node.now, []
    while node.core.term == TERM and node.now < start + 200:
        if rival and node.now < start + rival_stops_at:
            node.ask(RequestPreVoteRequest(TERM + 1, peer(rival), 9, 2))
        node.tick_at_deadline()
        logged += node.of(LogMessage)
        for send, _ in node.sent(RequestPreVoteRequest):
            node.answer(send, RequestPreVoteResponse(TERM, send.to.id in grants))
    return pytest.approx(node.now - start, abs=2 * node.core.settings.election_timeout), str(logged)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [(["BC"], 0), (["B"], 30), (["B", "N"], 30), (["B", "C"], 60), (["B", "C", 10], 60)],
    ids=["all", "majority", "better nonvoter", "better voter", "better voter stops"],
)
def test_how_long_a_candidate_waits(arguments, expected):
    seconds, logged = seconds_until_election(follower("ABC", "N", terms=[2], term=TERM), *arguments)
    assert seconds == expected
    assert ("'voters': 'C'" in logged) == bool(expected)


@pytest.mark.parametrize(("rival", "expected"), [("", 30), ("C", 60)])
def test_the_wait_starts_with_the_majority(rival, expected):
    node = follower(terms=[2], term=TERM)
    seconds_until_election(node, "", rival)
    assert seconds_until_election(node, "B", rival)[0] == expected


@pytest.mark.parametrize(
    ("timeout", "rival", "expected"), [(0.25, "", 30), (0.25, "C", 60), (2, "", 60), (2, "C", 120)]
)
def test_the_wait_lasts_thirty_seconds_or_election_timeouts(timeout, rival, expected):
    settings = Settings(heartbeat_timeout=timeout, election_timeout=timeout, leader_lease_timeout=timeout)
    node = follower(terms=[2], term=TERM, settings=settings)
    assert seconds_until_election(node, "B", rival)[0] == expected


@pytest.mark.parametrize(("grants", "rival", "expected"), [("BCD", "E", 60), ("BC", "D", 90)], ids=["second", "third"])
def test_the_third_best_survivor_outwaits_the_second_best(grants, rival, expected):
    """The best one has campaigned, and died. If both gave up together, chance would decide between them."""
    node = follower("ABCDE", terms=[2], term=TERM)
    assert seconds_until_election(node, grants, rival, rival_stops_at=5)[0] == expected


def test_a_candidate_does_not_yield_to_a_voter_that_grants_its_pre_vote():
    """The candidate may have received that voter's entries since it asked."""
    node = follower(terms=[2], term=TERM)
    assert seconds_until_election(node, "BC", rival="C", rival_stops_at=1)[0] == 0


def test_neither_a_sole_voter_nor_a_later_election_waits():
    assert seconds_until_election(follower("A", "N", terms=[2], term=TERM), "")[0] == 0
    assert seconds_until_election(follower(terms=[2, TERM]), "B")[0] == 0


@pytest.mark.parametrize(
    ("request_", "stops"),
    [
        (AppendEntriesRequest(TERM, peer("B"), 3, 2, commands(4, TERM)), True),
        (AppendEntriesRequest(TERM, peer("B"), 5, TERM), True),
        (InstallSnapshotRequest(TERM, peer("B"), snapshot_of(4, TERM, members("ABC"))), True),
        (AppendEntriesRequest(TERM, peer("B"), 3, 2, commands(4, 2, 2, TERM)), False),
        (InstallSnapshotRequest(TERM, peer("B"), snapshot_of(9, TERM, members("ABC"))), False),
        (AppendEntriesRequest(4, peer("B"), 5, 4), False),
    ],
    ids=["compacted", "last", "snapshot", "nothing lost", "snapshot beyond", "no recovery"],
)
def test_a_late_survivor(request_, stops):
    node = Node(snapshot=snapshot_of(5, 2, members("BC", "A")), has_joined=True)
    node.receive(request_)
    assert ("Lost writes" in str(node.of(Stopped))) == stops
    assert not (stops and node.unwritten)


@pytest.mark.parametrize(("committed_term", "stops"), [(2, True), (TERM, False)], ids=["before", "since"])
def test_a_survivor_that_has_led_stops_for_entries_from_before_the_recovery(committed_term, stops):
    snapshot = snapshot_of(5, committed_term, members("ABC"))
    node = Node(snapshot=snapshot, log=commands(6, TERM + 1), term=TERM + 1, has_joined=True)
    node.receive(AppendEntriesRequest(TERM + 2, peer("B"), 5, TERM + 2))
    assert node.core.contradicted_term == TERM + 2
    assert ("Lost writes" in str(node.of(Stopped))) == stops
    node.receive(InstallSnapshotRequest(TERM + 2, peer("B"), snapshot_of(9, TERM + 2, members("ABC"))))
    assert bool(node.of(ReceiveSnapshot)) != stops


@pytest.mark.parametrize(
    ("terms", "term", "warns"),
    [([2, 2], TERM, True), ([2, 2, TERM], TERM + 1, True), ([2, TERM], TERM + 1, False), ([2, 2], 3, False)],
    ids=["recovery", "has led", "only its own no-op", "no recovery"],
)
def test_a_survivor_warns_of_dropped_entries_whose_commit_it_has_forgotten(terms, term, warns):
    node = follower(terms=terms)
    node.receive(AppendEntriesRequest(term, peer("B"), 2, 2, commands(3, term)))
    assert node.core.log.last_term == term
    assert ("Lost writes" in str(node.of(LogMessage))) == warns


REVEALED_BY = {
    bugs.the_first_election_waits_for_nobody: (test_how_long_a_candidate_waits, ["B"], 30),
    bugs.a_candidate_ignores_a_running_survivor: (test_how_long_a_candidate_waits, ["B", "C"], 60),
    bugs.a_late_survivor_runs_on: (test_a_late_survivor, AppendEntriesRequest(TERM, peer("B"), 5, TERM), True),
}


@pytest.mark.parametrize("bug", REVEALED_BY, ids=lambda bug: bug.name)
def test_a_test_reveals_the_bug(bug):
    assert bug.fails(*REVEALED_BY[bug])
