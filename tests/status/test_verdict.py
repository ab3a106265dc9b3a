import errno
import os
import time
from typing import Any

import pytest

from pyraft_lite.core.advice import NEEDS_LATER_SNAPSHOT, SAVE_FIRST, WITHHOLDS_SNAPSHOT
from pyraft_lite.pb.private.raft_status_pb2 import ClusterResponse, Member, NodeResponse
from pyraft_lite.status.verdict import judge

"""What the status of a cluster advises."""


def member(name: str, role: str = "Follower", suffrage: str = "Voter", **fields: Any) -> Member:
    return Member(id=name, suffrage=suffrage, node=NodeResponse(role=role), **fields)


def full(name: str, role: str = "Follower") -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role=role, disk_full=True))


def other(name: str, found: str) -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role="Foreign", id=found))


def hung(name: str) -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role="Follower", disk_hangs=True))


def without_snapshot(name: str, reason: str, role: str = "Follower") -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role=role, snapshot_error=reason))


def sender(name: str, **errors: str) -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role="Leader", snapshot_transfer_errors=errors))


def candidate(name: str, last_index: int) -> Member:
    return Member(id=name, suffrage="Voter", node=NodeResponse(role="Candidate", last_index=last_index))


EXPIRED = Member.Fault(cause=Member.Fault.TLS, detail="certificate has expired")

IF_LAGGING = 'wait if the lag is shrinking; otherwise, see the runbook "Lagging follower"'

DEAD: dict[str, Any] = {"error": "UNAVAILABLE", "silence": 12.2}


def with_certificate(name: str, lifetime: int, rest: int) -> Member:
    """Returns a leader whose certificate is valid for ``lifetime`` hours, of which ``rest`` are left."""
    expiry = int(time.time()) + 3600 * rest
    return member(name, "Leader", certificate_expiry=expiry, certificate_start=expiry - 3600 * lifetime)


@pytest.mark.parametrize(
    ("members", "health", "verdict"),
    [
        ([member("a"), member("b", error="late", fault={"cause": "TIMEOUT"})], "UNAVAILABLE", "a restart may not help"),
        ([member("a", "Leader")], "HEALTHY", "healthy, tolerates no failures: add voters"),
        ([member("a", "Leader"), member("b"), member("c")], "HEALTHY", "healthy, tolerates 1 failure"),
        (
            [member("a", "Leader"), member("b", **DEAD), member("c")],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: b has been unreachable for 12 s; restart or replace it",
        ),
        (
            [member("a", "Leader"), member("b", "Shutdown"), *map(member, "cde")],
            "DEGRADED",
            "degraded, tolerates 1 more failure: b is shut down; restart it",
        ),
        (
            [member("a", "Leader"), member("b", **DEAD), member("c", **DEAD), *map(member, "de")],
            "DEGRADED",
            "c has been unreachable for 12 s; restart or replace them, or remove them permanently",
        ),
        (
            [member("a", "Leader"), member("b", **DEAD), *map(member, "cd")],
            "DEGRADED",
            "b has been unreachable for 12 s; restart or replace it, or remove it permanently",
        ),
        (
            [member("a", "Leader"), member("b", suffrage="Nonvoter", **DEAD)],
            "DEGRADED",
            "degraded, tolerates no failures: b has been unreachable for 12 s; restart or replace it",
        ),
        (
            [member("a", "Candidate"), member("b", **DEAD), member("c", **DEAD)],
            "UNAVAILABLE",
            "no quorum: 1 of 3 voters work, 2 are needed: b has been unreachable for 12 s, "
            "c has been unreachable for 12 s; restart b and c, or repair the network; "
            'if that fails, see the runbook "Lost quorum"',
        ),
        (
            [candidate("a", 7), candidate("b", 0), member("c", **DEAD)],
            "UNAVAILABLE",
            "b has no data, c has been unreachable for 12 s; restart c, or repair",
        ),
        (
            [member("a", "Leader"), member("b"), member("c", "Foreign")],
            "DEGRADED",
            f"quorum at risk, tolerates no more failures: c belongs to another cluster; replace it; {SAVE_FIRST}",
        ),
        (
            [member("a", "Leader"), member("b"), other("c", "d")],
            "DEGRADED",
            "tolerates no more failures: c is not at its address, where d answers; restart or replace it",
        ),
        (
            [member("a", "Leader"), member("b"), member("c", "Separated")],
            "DEGRADED",
            "c was separated from this cluster by a recovery or a restored backup; if a recovery is half finished",
        ),
        (
            [member("a", "Candidate"), member("b", **DEAD), member("c", "Separated")],
            "UNAVAILABLE",
            "or a restored backup; if a recovery is half finished, give the same peers.json to each survivor",
        ),
        (
            [member("a", "Leader"), member("b"), member("c", "New")],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: c has lost its disk; the leader replaces it",
        ),
        (
            [member("a", "Leader"), member("b"), member("c", suffrage="Staging")],
            "DEGRADED",
            "tolerates no failures: c has lost its disk; the leader replaces it",
        ),
        (
            [member("a", "Candidate"), member("b", "New"), member("c", "New")],
            "UNAVAILABLE",
            "b has lost its disk, c has lost its disk; recover with peers.json",
        ),
        (
            [member("a", "Leader"), member("b"), full("c")],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: c has a full disk; free space there",
        ),
        (
            [member("a", "Leader"), member("b"), hung("c")],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: c has a disk that hangs; restart or replace it",
        ),
        (
            [member("a", "Leader"), member("b"), member("c", silence=9.1)],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: c has not answered the leader for 9 s; restart or replace it",
        ),
        ([member("a", "Leader"), member("b"), full("c", "New")], "DEGRADED", "c has a full disk; free space there"),
        ([full("a", "Leader"), full("b"), member("c")], "UNAVAILABLE", "b has a full disk; free space there"),
        ([member("a", "Candidate"), *map(member, "bc")], "UNAVAILABLE", "no leader: an election is under way"),
        ([member("a", "Leader"), member("b", lag=20_000)], "DEGRADED", f"b has not loaded the state yet; {IF_LAGGING}"),
        ([member("a", "Leader"), member("b", "", lag=20_000)], "DEGRADED", f"not report its state; {IF_LAGGING}"),
        ([member("a", "Leader"), member("b", "Shutdown", "Staging")], "DEGRADED", "b is shut down; restart it"),
        ([member("a"), member("b", "Shutdown")], "UNAVAILABLE", "b is shut down; restart b; if that fails"),
        ([with_certificate("a", 24, 3)], "DEGRADED", "; renew that certificate, as in the runbook"),
        (
            [member("a", "Leader"), Member(id="b", lag=20_000, node=NodeResponse(role="Follower", applied_index=1))],
            "DEGRADED",
            f"b lacks 20000 entries; {IF_LAGGING}",
        ),
        (
            [member("a", "Leader"), member("b"), without_snapshot("c", "ValueError: no")],
            "DEGRADED",
            "tolerates 1 failure: c cannot take a snapshot, so its log grows: ValueError: no; remove the cause",
        ),
        ([without_snapshot("a", f"x: {os.strerror(errno.ENOSPC)}", "Leader")], "DEGRADED", "; free space there, so"),
        (
            [sender("a", b="refused"), member("b"), member("c")],
            "DEGRADED",
            "tolerates 1 failure: b cannot receive the snapshot that it needs: refused; remove the cause",
        ),
        (
            [member("a", "Leader"), member("b", "", error="failed", fault=EXPIRED, silence=0.1), member("c")],
            "DEGRADED",
            "tolerates 1 failure: b accepts no new connections: certificate has expired",
        ),
        (
            [member("a", "Leader"), member("b", "", error="failed", fault=EXPIRED, silence=12.2), member("c")],
            "DEGRADED",
            "quorum at risk, tolerates no more failures: b is unreachable: certificate has expired",
        ),
        (
            [member("a", "Leader", certificate_expiry=int(time.time()) + 3600)],
            "DEGRADED",
            "a has a certificate that expires on 20",
        ),
        ([with_certificate("a", 24, 5)], "HEALTHY", "healthy"),
        ([with_certificate("a", 24, 3)], "DEGRADED", "a has a certificate that expires on 20"),
        ([with_certificate("a", 90 * 24, 15 * 24)], "HEALTHY", "healthy"),
        ([with_certificate("a", 90 * 24, 13 * 24)], "DEGRADED", "a has a certificate that expires on 20"),
    ],
)
def test_the_verdict_says_what_to_do(members, health, verdict):
    found, text = judge(members)
    assert ClusterResponse.Health.Name(found) == health
    assert verdict in text


@pytest.mark.parametrize(
    ("members", "is_advised"),
    [
        ([candidate("a", 7), member("b", "New"), candidate("c", 0)], True),
        ([member("a", "Leader"), member("b", "New"), member("c", "New")], False),
        ([candidate("a", 7), member("b", "New"), member("c", **DEAD)], False),
        ([candidate("a", 0), member("b", "New"), full("c")], False),
        ([candidate("a", 7), member("b", "Foreign"), member("c", "Foreign")], False),
        ([candidate("a", 7), other("b", "x"), other("c", "y")], False),
    ],
)
def test_only_lost_disks_without_a_leader_call_for_a_recovery(members, is_advised):
    assert ("peers.json" in judge(members)[1]) == is_advised


@pytest.mark.parametrize(("source", "is_advised"), [("a", True), ("b", False), ("unlisted", False)])
def test_only_a_member_with_its_disk_advises_a_recovery(source, is_advised):
    members = [candidate("a", 7), member("b", "New"), member("c", "New")]
    assert ("peers.json" in judge(members, source)[1]) == is_advised


@pytest.mark.parametrize("role", ["Leader", "Candidate"])
def test_a_separated_member_is_recovered_or_saved(role):
    _, verdict = judge([member("a", role), member("b"), member("c", "Separated")][:: 1 if role == "Leader" else 2])
    assert "give the same peers.json to each survivor" in verdict
    assert "copy all of its volumes" in verdict


def test_without_a_quorum_a_waiting_go_node_leaves_only_the_restart_of_the_others() -> None:
    stalls = {"go": f"{NEEDS_LATER_SNAPSHOT} beyond entry 9"}
    leader = Member(id="a", suffrage="Voter", node=NodeResponse(role="Leader", stalls=stalls))
    health, verdict = judge([leader, Member(id="b", suffrage="Voter", error="refused"), member("go")])
    assert health == ClusterResponse.UNAVAILABLE
    assert verdict.endswith(
        'restart b, or repair the network; if that fails, see the runbook "Lost quorum"; '
        'see the runbook "Waiting Go node"'
    )


@pytest.mark.parametrize("other", [member("b", **DEAD), member("b", "New")], ids=["dead", "emptied"])
@pytest.mark.parametrize("is_stalled", [False, True])
def test_without_a_quorum_a_withheld_snapshot_calls_for_no_replacement(other, is_stalled):
    leader = sender("a", c=WITHHOLDS_SNAPSHOT)
    if is_stalled:
        leader.node.stalls["c"] = WITHHOLDS_SNAPSHOT
    health, verdict = judge([leader, other, member("c")])
    assert (health, "replace" in verdict) == (ClusterResponse.UNAVAILABLE, False)
    assert "; do not empty a member" in verdict
    assert "replace the waiting member" in judge([leader, member("b"), member("c")])[1]


@pytest.mark.parametrize("defect", ["rejects_leader", "leader_lacks_entries"])
def test_a_voter_that_needs_a_quorum_to_return_does_not_count_for_a_replacement(defect):
    waiting = Member(id="c", suffrage="Voter", node=NodeResponse(role="Follower", **{defect: True}))
    assert "; restart b, or repair" in judge([member("a", "Leader"), member("b", **DEAD), waiting])[1]


@pytest.mark.parametrize(
    ("names", "silent", "expected"),
    [
        ("bc", "c", "healthy, tolerates no more failures: waiting for an answer from c"),
        ("bc", "bc", "healthy, tolerates no more failures: waiting for an answer from b and c"),
        ("bcde", "e", "healthy, tolerates 1 more failure: waiting for an answer from e"),
        ("bc", "n", "healthy, tolerates 1 failure"),
    ],
)
def test_the_tolerance_excludes_a_silent_voter_but_the_health_does_not_change(names, silent, expected):
    members = [member("a", "Leader"), *map(member, names), member("n", suffrage="Nonvoter")]
    assert judge(members, "a", {*silent}) == (ClusterResponse.HEALTHY, expected)
