"""Strangers, clones and returning ids (R23, R27, R30)."""

from dataclasses import replace

import pytest
from msgspec import structs

from pyraft_lite.core import messages
from pyraft_lite.core.configuration import Change, ChangeCommand, Configuration, Server
from pyraft_lite.core.effects import LogMessage, ReceiveSnapshot, SendSnapshot
from pyraft_lite.core.events import ChangeMembership, Serving
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    IntroduceRequest,
    IntroduceResponse,
    Peer,
)
from tests.core.driver import (
    Node,
    agreement,
    commands,
    elect,
    leader,
    log_of,
    members,
    peer,
    server,
    snapshot_of,
    with_disks,
)
from tests.core.test_displaced import campaign
from tests.sim.mutants import identity as bugs

STRANGER = Peer("X", "b:1", disk_id="X")
GO = Peer(address="x:1")
ALIASED = Configuration((Server("A", "alias:1"), Server("B", "b:1")))
OUR_LEADER = Peer("B", "b:1", "ours", "B")


def node_of(cluster_id, voters="ABC"):
    """Without a cluster id, it has come from Go. With one, it was recovered."""
    return Node(log=log_of(replace(members(voters), cluster_id=cluster_id)), has_joined=True)


def member_of(voters):
    """Returns a node that knows all disks, and has finished its check for a copy."""
    node = Node(log=log_of(with_disks(voters)), disk_id="A")
    node.tick()
    for send, _ in node.sent(IntroduceRequest):
        node.fail(send)
    return node


# -- responses


@pytest.mark.parametrize(
    ("cluster_id", "sender", "counts"),
    [
        ("ours", STRANGER, False),
        ("ours", peer("X"), False),
        ("ours", Peer(), True),
        ("", STRANGER, True),
        ("", STRANGER._replace(cluster_id="theirs"), False),
    ],
    ids=["stranger", "named Go node", "no id", "mistyped id", "different cluster"],
)
def test_who_counts_at_the_address_of_a_voter(cluster_id, sender, counts):
    node = node_of(cluster_id)
    campaign(node, {"b:1": sender})
    assert node.leads() == counts
    elect(node := node_of(cluster_id))
    node.durable()
    [(send, _)] = node.appends("B")
    node.answer(send, structs.replace(agreement(send), sender=sender))
    assert bool(node.core.commit_index) == counts


@pytest.mark.parametrize("sender", [peer("X"), peer("C")], ids=["a mistyped id", "a swapped address"])
def test_no_other_node_acknowledges_for_a_recorded_disk(sender):
    elect(node := Node(log=log_of(Configuration((server("A"), Server("B", "b:1", disk_id="B"), server("C"))))))
    node.durable()
    [(send, _)] = node.appends("B")
    node.answer(send, structs.replace(agreement(send), sender=sender))
    assert not node.core.commit_index


def test_a_voter_with_a_recorded_disk_acknowledges_only_for_itself():
    elect(node := Node(log=log_of(Configuration((server("A"), server("B"), Server("C", "c:1", disk_id="C"))))))
    node.durable()
    [(send, _)] = node.appends("B")
    node.answer(send, structs.replace(agreement(send), sender=Peer("C", "b:1", disk_id="C")))
    assert not node.core.commit_index


def test_an_empty_node_with_a_different_id_gets_no_entries():
    elect(node := node_of(""))
    [(send, request)] = node.appends("B")
    node.answer(send, AppendEntriesResponse(request.term, 0, False, True, sender=STRANGER))
    assert not node.appends("B")


def match_after_a_strangers_snapshot(cluster_id):
    elect(node := Node(snapshot=snapshot_of(5, 1, replace(members("ABC"), cluster_id=cluster_id))))
    [(send, request)] = node.appends("B")
    node.answer(send, AppendEntriesResponse(request.term, 0, False, True))
    [send] = node.of(SendSnapshot)
    node.answer(send, structs.replace(agreement(send), sender=STRANGER))
    return node.core.role.replication.peers["B"].match


def test_the_snapshot_of_a_stranger_does_not_count():
    assert match_after_a_strangers_snapshot("ours") == 0


def test_the_snapshot_of_a_mistyped_id_counts():
    assert match_after_a_strangers_snapshot("") == 5


def test_a_mistyped_id_votes_once():
    node = node_of("", "ABCDE")
    campaign(node, {"b:1": STRANGER, "c:1": STRANGER})
    assert not node.leads()


@pytest.mark.parametrize(("sender", "is_believed"), [(OUR_LEADER, True), (STRANGER, False)])
def test_who_can_report_a_removal(sender, is_believed):
    node = node_of("")
    node.tick_at_deadline()
    [(send, _)] = node.sent(messages.RequestPreVoteRequest, "B")
    node.answer(send, messages.RequestPreVoteResponse(1, False, removed_at=9, sender=sender))
    assert node.core.own_membership.is_removed == is_believed


@pytest.mark.parametrize(("name", "follows", "is_advised"), [("B", "", True), ("X", "", False), ("B", "d:1", False)])
def test_a_recovery_needs_evidence(name, follows, is_advised):
    node, logged, sender = member_of("AB"), [], Peer(name, "b:1", disk_id="new")
    for _ in range(8):
        node.tick_at_deadline()
        logged += node.of(LogMessage)
        for send, _ in node.sent(IntroduceRequest):
            node.answer(send, IntroduceResponse(sender, leader=follows))
        for send, _ in node.sent(messages.RequestPreVoteRequest):
            node.answer(send, messages.RequestPreVoteResponse(0, False, lost_disk=True, sender=sender))
    assert "too few voters" in str(logged)
    assert ("peers.json" in str(logged)) == is_advised


def run(node, seconds):
    for _ in range(10 * seconds):
        node.tick(after=0.1)
        node.settle()


@pytest.mark.parametrize("is_removed", [True, False], ids=["returns", "moves"])
def test_an_id_continues_as_a_go_node(is_removed):
    node = member_of("ABC")
    elect(node)
    if is_removed:
        node.step(ChangeMembership("remove", Change(ChangeCommand.REMOVE_SERVER, "C")))
    address = "c:1" if is_removed else "new:1"
    node.step(ChangeMembership("add", Change(ChangeCommand.ADD_VOTER, "C", address, has_data=False)))
    run(node, 5)
    assert node.core.configurations.latest_index == node.outcomes["add"].index
    node.propose("write")
    node.durable()
    node.answer_all("C")
    assert node.outcomes["write"] == node.core.log.last_index


def test_an_empty_node_in_place_of_a_go_node_has_acknowledged_nothing():
    node = leader()
    node.tick(after=0.2)
    node.answer(node.heartbeats("B")[0], AppendEntriesResponse(node.core.term, 0, True, sender=OUR_LEADER))
    assert node.core.role.replication.peers["B"].match == 0


# -- requests


@pytest.mark.parametrize(
    ("voters", "follows", "sender", "obeys"),
    [
        ("ABC", OUR_LEADER, GO, False),
        ("A", None, GO, False),
        ("ABC", OUR_LEADER, Peer(address="c:1"), True),
        ("ABC", Peer(address="c:1"), GO, True),
        ("ABC", None, GO, True),
        ("ABC", OUR_LEADER, Peer("C", "moved:1", disk_id="C"), True),
    ],
    ids=["follower", "sole voter", "rollback in place", "under a Go leader", "after an absence", "a known disk"],
)
def test_a_leader_without_a_cluster_id(voters, follows, sender, obeys):
    node = member_of(voters)
    if follows:
        node.ask(AppendEntriesRequest(2, follows))
    assert node.ask(AppendEntriesRequest(0, sender)).last_log == 1
    node.receive(AppendEntriesRequest(9, sender))
    assert (node.core.leader == sender) == obeys


@pytest.mark.parametrize(("disk_of_c", "named_disk"), [("", ""), ("C", "A")], ids=["a Go member", "our disk"])
def test_a_leader_at_an_unknown_address_may_be_a_member(disk_of_c, named_disk):
    configuration = Configuration((*with_disks("AB"), Server("C", "c:1", disk_id=disk_of_c)), "ours")
    node = Node(log=log_of(configuration), disk_id="A")
    node.ask(AppendEntriesRequest(2, OUR_LEADER))
    node.receive(AppendEntriesRequest(9, GO), named_disk)
    assert node.core.leader == GO


@pytest.mark.parametrize(("seconds", "obeys"), [(2, True), (8, False)], ids=["a successor", "a second cluster"])
def test_a_rejected_caller_after_a_failover(seconds, obeys):
    node = member_of("ABC")
    for _ in range(seconds):
        node.ask(AppendEntriesRequest(2, OUR_LEADER))
        assert "refuses" in node.refusal(AppendEntriesRequest(9, GO))
        node.tick(after=1)
    node.tick(after=2)
    node.receive(AppendEntriesRequest(9, GO))
    assert (node.core.leader == GO) == obeys


@pytest.mark.parametrize(("their_ids", "obeys"), [("aX", False), ("AX", True), ("X", True)])
def test_a_snapshot_without_a_cluster_id(their_ids, obeys):
    node = member_of("ABC")
    node.receive(messages.InstallSnapshotRequest(9, GO, snapshot_of(50, 9, members(their_ids))))
    assert bool(node.of(ReceiveSnapshot)) == obeys


@pytest.mark.parametrize(
    "request_",
    [
        AppendEntriesRequest(4, peer("B"), 5, 3),
        AppendEntriesRequest(4, peer("B"), 2, 2, commands(3, 4)),
        messages.InstallSnapshotRequest(4, peer("B"), snapshot_of(4, 4, members("ABC"))),
    ],
)
def test_a_leader_that_lacks_committed_entries_is_refused(request_):
    node = Node(snapshot=snapshot_of(5, 2, members("ABC")))
    rpc = node.receive(request_)
    node.durable()
    assert "contradicts the committed one" in str(node.refused(rpc))
    assert node.core.contradicted_term == 4


# -- clones


@pytest.mark.parametrize("configuration", [with_disks("ABC"), with_disks("A"), members("ABC"), ALIASED])
@pytest.mark.parametrize("answered_by", ["itself", "the original", "a neighbor", "nobody"])
def test_only_a_clone_stops(configuration, answered_by):
    node = Node(log=log_of(configuration), disk_id="A")
    node.step(Serving())
    for send, request in node.sent(IntroduceRequest):
        if answered_by == "nobody":
            node.fail(send)
        elif answered_by == "itself":
            node.answer(send, node.ask(request))
        else:
            node.answer(send, IntroduceResponse(node.core.me if answered_by == "the original" else OUR_LEADER))
    assert node.stopped == (answered_by == "the original")


def test_a_node_does_not_campaign_while_it_may_be_a_copy():
    node = Node(log=log_of(with_disks("ABC")), disk_id="A")
    for _ in range(3):
        node.tick(after=3)
    assert node.sent(IntroduceRequest)
    assert not node.sent(messages.RequestPreVoteRequest)


def test_a_clone_that_leads_stops_when_its_original_returns():
    node = member_of("ABC")
    elect(node)
    run(node, 3)
    while not node.sent(IntroduceRequest):
        assert node.now < 200
        node.settle()
        node.tick(after=0.1)
    [(send, _)] = node.sent(IntroduceRequest)
    node.answer(send, IntroduceResponse(node.core.me))
    assert node.stopped


REVEALED_BY = {
    bugs.a_stranger_counts: (test_who_counts_at_the_address_of_a_voter, "ours", STRANGER, False),
    bugs.an_empty_stranger_counts: (test_an_empty_node_with_a_different_id_gets_no_entries,),
    bugs.a_stranger_acknowledges_a_snapshot: (test_the_snapshot_of_a_stranger_does_not_count,),
    bugs.a_node_at_two_addresses_votes_twice: (test_a_mistyped_id_votes_once,),
    bugs.a_stranger_removes_a_member: (test_who_can_report_a_removal, STRANGER, False),
    bugs.a_stranger_reports_a_lost_disk: (test_a_recovery_needs_evidence, "X", "", False),
    bugs.a_returning_id_is_promoted_forever: (test_an_id_continues_as_a_go_node, True),
    bugs.a_new_disk_inherits_the_progress_of_a_go_node: (
        test_an_empty_node_in_place_of_a_go_node_has_acknowledged_nothing,
    ),
    bugs.any_leader_without_a_cluster_id_is_obeyed: (test_a_leader_without_a_cluster_id, "ABC", OUR_LEADER, GO, False),
    bugs.a_snapshot_for_a_different_node_is_installed: (test_a_snapshot_without_a_cluster_id, "aX", False),
    bugs.a_compacted_entry_matches_any_term: (
        test_a_leader_that_lacks_committed_entries_is_refused,
        AppendEntriesRequest(4, peer("B"), 3, 4),
    ),
    bugs.a_clone_runs: (test_only_a_clone_stops, with_disks("ABC"), "the original"),
}


@pytest.mark.parametrize("bug", REVEALED_BY, ids=lambda bug: bug.name)
def test_a_test_reveals_the_bug(bug):
    assert bug.fails(*REVEALED_BY[bug])
