"""R17, R28, R29: long links, and links on which only heartbeats get through."""

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.effects import LogMessage, Probe, ReadReady
from pyraft_lite.core.events import Probed, ReadIndex, TransferLeadership
from pyraft_lite.core.link import ROUND_TRIP_SAMPLES
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse, TimeoutNowRequest
from pyraft_lite.core.reachability import ProbeHistory
from tests.core.driver import Node, follower, leader, peer
from tests.sim.mutants.links import the_read_lease_counts_from_arrival

# -- long links --------------------------------------------------------------------------------------------------------


def distant(round_trip: float, is_go: bool = False, **more) -> Node:
    """Returns a leader that has measured its links."""
    node = leader(**more)
    for _ in range(ROUND_TRIP_SAMPLES):
        node.tick(after=0.2)
        node.now += round_trip
        node.answer_all()
    for each in node.core.role.replication.peers.values():
        each.may_be_go = is_go
    return node


def propose_steadily(node: Node, count: int, data: bytes = b"x") -> None:
    for number in range(count):
        node.now += 0.006
        node.propose(number, data=data)


@pytest.mark.parametrize(
    ("round_trip", "settings", "appends"),
    [(0.001, Settings(), 2), (0.15, Settings(), 20), (0.15, Settings(max_in_flight=2), 2)],
)
def test_only_a_long_link_with_default_settings_carries_further_appends(round_trip, settings, appends):
    node = distant(round_trip, settings=settings)
    propose_steadily(node, 20)
    assert len(node.appends("B")) == appends


def test_a_go_follower_gets_no_further_appends():
    node = distant(0.15, is_go=True)
    propose_steadily(node, 20)
    assert len(node.appends("B")) == 2


def test_a_burst_on_a_long_link_is_batched_and_leaves_without_a_response():
    node = distant(0.15)
    for number in range(10):
        node.propose(number)
    began = node.now
    node.tick_at_deadline()
    while len(node.appends("B")) < 3:
        node.tick_at_deadline()
    assert [len(request.entries) for _, request in node.appends("B")] == [1, 1, 8]
    assert node.now - began == pytest.approx(0.005)


def test_further_appends_are_limited_in_bytes():
    node = distant(0.15)
    propose_steadily(node, 20, bytes(1_000_000))
    assert len(node.appends("B")) == 5
    node.settle()
    assert node.core.role.replication.peers["B"].bytes_in_flight == 0


def test_one_fast_heartbeat_shows_that_a_link_is_short():
    node = distant(0.15)
    node.tick(after=0.2)
    node.answer_all()
    propose_steadily(node, 20)
    assert len(node.appends("B")) == 2


def test_a_read_on_a_long_link_does_not_wait_for_the_previous_one():
    node = distant(0.15)
    node.step(ReadIndex("first"))
    node.step(ReadIndex("second"), after=0.01)
    first, second = node.heartbeats("B")
    node.answer(first)
    assert [*node.outcomes] == ["first"]
    node.answer(second)
    assert isinstance(node.outcomes["second"], ReadReady)


def test_a_read_uses_the_stream_only_while_it_is_idle():
    node = leader()
    node.step(ReadIndex("idle"))
    assert [send.on_stream for send in node.heartbeats("B")] == [True]
    node.answer_all()
    node.propose("write")
    node.step(ReadIndex("busy"))
    assert [send.on_stream for send in node.heartbeats("B")] == [False]


def test_a_dead_stream_delays_neither_heartbeats_nor_a_read_for_long():
    node = leader()
    node.step(ReadIndex("read"))
    node.tick_at_deadline()
    (heartbeat,) = [send for send in node.heartbeats("B") if not send.on_stream]
    node.answer(heartbeat)
    assert isinstance(node.outcomes["read"], ReadReady)


def test_reads_do_not_dial_a_silent_follower_until_it_answers_a_heartbeat():
    node = leader()
    node.tick(after=0.2)
    node.fail(*node.heartbeats("B"))
    node.step(ReadIndex("while silent"))
    assert not node.heartbeats("B")
    node.tick(after=0.2)
    node.answer(*node.heartbeats("B"))
    assert isinstance(node.outcomes["while silent"], ReadReady)
    node.step(ReadIndex("after its return"))
    assert node.heartbeats("B")


def test_the_late_failure_of_a_heartbeat_delays_no_read():
    node = leader()
    node.tick(after=0.2)
    node.step(ReadIndex("first"))
    heartbeat, confirmation = node.heartbeats("B")
    node.answer(confirmation)
    node.fail(heartbeat)
    node.step(ReadIndex("second"))
    assert node.heartbeats("B")


def test_the_read_lease_counts_from_sending_and_lasts_half_a_second():
    def has_lease_after(seconds):
        node = leader(settings=Settings(lease_reads=True))
        node.tick(after=0.2)
        node.now += seconds
        node.answer_all()
        return node.core.role.lease_holds()

    assert (has_lease_after(0.44), has_lease_after(0.46)) == (True, False)
    with the_read_lease_counts_from_arrival.put_back():
        assert has_lease_after(0.46)


# -- a leader that cannot commit ---------------------------------------------------------------------------------------


def run(node: Node, seconds: float, *, blocked: str = "", silent: str = "", takes: float = 2, **responses) -> str:
    """Runs a leader whose appends to the ``blocked`` servers fail after ``takes`` seconds. Returns its log.

    Args:
        responses: The fields of the responses to heartbeats, by server.
    """
    end, sent_at, lines = node.now + seconds, {}, []
    while node.now < end and node.leads() and not node.sent(TimeoutNowRequest):
        steps = node.tick(after=0.05) + node.durable()
        for send, request in node.sent(AppendEntriesRequest):
            name = send.to.id
            if name in silent:
                continue
            if request.is_heartbeat:
                fields = {"term": request.term, "last_log": 2, "success": True} | responses.get(name, {})
                steps += node.answer(send, AppendEntriesResponse(**fields))
            elif name not in blocked:
                steps += node.answer(send)
            elif node.now >= sent_at.setdefault(send.rpc_id, node.now) + takes:
                steps += node.fail(send, "the server does not respond")
        lines += [each.message for each in steps if isinstance(each, LogMessage)]
    return "\n".join(lines)


def test_a_leader_whose_entries_reach_no_quorum_steps_down_and_abstains():
    node = leader()
    node.propose("write")
    began = node.now
    log = run(node, 30, blocked="BC")
    assert 3 <= node.now - began < 5
    assert "stepping down: its heartbeats reach B, C, but its entries do not: check the path MTU" in log
    assert node.milestones[-1][0].startswith("A stepped down in term 2: its heartbeats reach B, C")
    assert node.core.link_faults == {("B", "entries"): 1, ("C", "entries"): 1}
    assert (node.core.state, node.deadline) == (State.FOLLOWER, node.now + 5)


@pytest.mark.parametrize(
    "case",
    [
        pytest.param({"blocked": "B"}, id="a quorum receives entries"),
        pytest.param({"blocked": "B", "silent": "C"}, id="the others are no quorum"),
        pytest.param({"blocked": "BC", "takes": 20}, id="a slow transfer after one failure"),
        pytest.param({"blocked": "BC", "B": {"disk_full": True}, "C": {"disk_full": True}}, id="full disks"),
        pytest.param({"blocked": "BC", "B": {"last_log": 3}, "C": {"last_log": 3}}, id="slow disks"),
    ],
)
def test_a_leader_stays_if_no_other_would_do_better(case):
    node = leader()
    node.propose("write")
    run(node, 30, **case)
    assert node.leads()


def test_failures_in_quick_succession_are_no_stall():
    node = leader()
    node.propose("write")
    run(node, 2.5, blocked="BC", takes=0)
    run(node, 1)
    node.propose("another")
    run(node, 2.5, blocked="BC", takes=0)
    assert node.leads()
    assert not node.core.link_faults


def test_a_stall_ends_with_the_first_append_that_arrives():
    node = leader()
    node.propose("write")
    assert run(node, 20, blocked="B").count("receives no entries") == 1
    assert node.core.role.replication.peers["B"].is_stalled
    run(node, 1)
    assert not node.core.role.replication.peers["B"].is_stalled


# -- a leader that cannot be reached -----------------------------------------------------------------------------------


def next_probe(node: Node, term: int = 1) -> Probe:
    for _ in range(20):
        node.now += 0.5
        node.receive(AppendEntriesRequest(term, peer("B")))
        if probes := node.of(Probe):
            return probes[0]
    raise AssertionError("no probe")


def report(node: Node, term: int = 1):
    rpc = node.receive(AppendEntriesRequest(term, peer("B")))
    node.durable()
    return node.answers[rpc].unreachable


def test_a_follower_reports_its_leader_after_three_failed_probes_and_keeps_following():
    node = follower()
    for reported in ((), (), ("B",)):
        probe = next_probe(node)
        assert "".join(server.id for server in probe.servers) == "BC"
        node.step(Probed(probe.term, {"B": "no answer"}))
        assert report(node) == reported
    assert (node.core.leader, node.core.probes.error) == (peer("B"), "no answer")
    node.step(Probed(next_probe(node).term, {}))
    assert report(node) == ()


def test_a_leader_that_stalls_is_named_after_three_probes_and_reported_after_five():
    """Three probes can meet a few stalls by chance, each of which only delays calls (R31)."""
    node, seen = follower(), []
    for _ in range(5):
        node.step(Probed(next_probe(node).term, {"B": "no answer"}, frozenset("B")))
        warnings = [each.message for each in node.of(LogMessage)]
        seen.append((node.core.probes.leader_stalls, any("probably stalls" in each for each in warnings), report(node)))
    assert seen == [(False, False, ())] * 2 + [(True, True, ()), (True, False, ()), (True, False, ("B",))]
    assert node.core.link_faults == {("B", "connections"): 3, ("B", "stalls"): 3}


def test_failed_probes_of_a_follower_are_not_reported_to_the_leader():
    node = follower()
    for _ in range(4):
        node.step(Probed(next_probe(node).term, {"C": "no answer"}))
        assert report(node) == ()
    assert node.core.probes.others == {"C": ProbeHistory(4, 4, "no answer", node.now)}
    assert not node.core.link_faults
    node.step(Probed(next_probe(node).term, {}))
    assert node.core.probes.others == {"C": ProbeHistory(5, 0, "", node.now)}


def test_a_suspended_follower_forgets_its_probes():
    node = follower()
    node.step(Probed(next_probe(node).term, {}))
    node.now += 20
    report(node)
    assert not node.core.probes.others


def test_a_nonvoter_neither_probes_nor_reports():
    node = follower("BC", nonvoters="A")
    with pytest.raises(AssertionError, match="no probe"):
        next_probe(node)
    assert report(node) is None


def test_failures_do_not_count_for_the_next_term():
    node = follower()
    for _ in range(3):
        node.step(Probed(next_probe(node).term, {"B": "no answer"}))
    late = next_probe(node)
    assert report(node, term=2) == ()
    for _ in range(3):
        node.step(Probed(late.term, {"B": "no answer"}))
    assert report(node, term=2) == ()


@pytest.mark.parametrize(
    ("b", "c", "silent", "targets"),
    [
        pytest.param("A", "A", "", "BC", id="both report the leader"),
        pytest.param("A", None, "", "C", id="the other makes no reports"),
        pytest.param("A", "", "", "", id="one reaches the leader"),
        pytest.param(None, None, "", "", id="nobody makes reports"),
        pytest.param("AC", "AB", "", "", id="nobody reaches anybody"),
        pytest.param("A", "AB", "", "", id="the only reachable voter cannot win"),
        pytest.param("A", "A", "C", "", id="the others are no quorum"),
    ],
)
def test_an_unreachable_leader_gives_way_only_to_a_better_voter(b, c, silent, targets):
    node = leader()
    run(node, 2, silent=silent)
    reports = {
        name: {"unreachable": None if ids is None else tuple(ids)} for name, ids in zip("BC", (b, c), strict=True)
    }
    run(node, 10, silent=silent, **reports)
    told = [send.to.id for send, _ in node.sent(TimeoutNowRequest)]
    assert len(told) == bool(targets)
    assert {*told} <= {*targets}


def test_a_failed_transfer_is_not_repeated_at_once():
    node, reports = leader(), {name: {"unreachable": ("A",)} for name in "BC"}
    assert "no follower can connect to this leader" in run(node, 10, **reports)
    node.fail(node.sent(TimeoutNowRequest)[0][0])
    failed_at = node.now
    run(node, 20, **reports)
    assert 10 <= node.now - failed_at < 12


def test_a_leader_steps_down_if_its_transfer_to_a_better_voter_times_out():
    node, reports = leader(), {name: {"unreachable": ("A",)} for name in "BC"}
    run(node, 10, **reports)
    del node.unanswered[node.sent(TimeoutNowRequest)[0][0].rpc_id]
    assert "this leader is unreachable, stepping down" in run(node, 2, **reports)
    assert (node.core.state, node.deadline) == (State.FOLLOWER, node.now + 5)


def test_a_leader_stays_after_that_timeout_if_the_others_are_no_longer_a_quorum():
    node, reports = leader(), {name: {"unreachable": ("A",)} for name in "BC"}
    run(node, 10, **reports)
    del node.unanswered[node.sent(TimeoutNowRequest)[0][0].rpc_id]
    node.core.role.replication.peers["C"].heard = 0
    run(node, 5, silent="C", **reports)
    assert node.leads()


def test_a_leader_stays_if_a_requested_transfer_times_out():
    node = leader()
    node.step(TransferLeadership("transfer", "", ""))
    del node.unanswered[node.sent(TimeoutNowRequest)[0][0].rpc_id]
    run(node, 5)
    assert "transfer" in node.outcomes
    assert node.leads()
