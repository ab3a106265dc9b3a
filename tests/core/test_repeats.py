"""R31: which heartbeats may be repeated during a stall, and what the answers count for."""

from dataclasses import replace
from math import inf

import pytest

from pyraft_lite.core import Settings
from pyraft_lite.core.configuration import Change, ChangeCommand
from pyraft_lite.core.events import ChangeMembership, ReadIndex, RepeatAnswered, TransferLeadership
from pyraft_lite.core.messages import AppendEntriesRequest, AppendEntriesResponse, Peer, TimeoutNowRequest
from tests.core.driver import elect, follower, leader, new_leader, peer


def answer(node, repeat, sender=None):
    response = AppendEntriesResponse(repeat.heartbeat.term, 99, True, sender=sender or peer(repeat.to.id))
    node.step(RepeatAnswered(repeat, response, node.now - 0.05))


def stall(node, repeats=None, **options):
    node.now += 2.5
    for repeat in repeats or node.core.repeats.values():
        answer(node, repeat, **options)
    node.tick()
    return node


def test_only_a_leader_offers_repeats_and_they_are_heartbeats():
    assert follower().core.repeats == {}
    node = new_leader("AB", "N")
    offered = node.core.repeats
    heartbeat = AppendEntriesRequest(node.core.term, node.core.me)
    assert {name: each.heartbeat for name, each in offered.items()} == {"B": heartbeat, "N": heartbeat}
    node.tick(after=1.5)
    assert not node.leads()
    assert node.core.repeats == {}
    assert offered.keys() == {"B", "N"}, "a different thread may still be reading it"


@pytest.mark.parametrize(("timeout", "first", "last"), [(0.5, 0.16, 1.4), (1, 0.31, 2.9), (2, 0.61, 1.9)])
def test_repeats_last_three_timeouts_but_keep_no_leader_that_clients_have_left(timeout, first, last):
    repeat = leader(settings=Settings(heartbeat_timeout=timeout, election_timeout=timeout)).core.repeats["B"]
    times = [repeat.handled_at + seconds for seconds in (first - 0.02, first, last, last + 0.2)]
    assert [repeat.is_due(now, accepted_at=now) for now in times] == [False, True, True, False]


def test_repeats_start_within_a_short_lease_timeout():
    repeat = leader(settings=Settings(leader_lease_timeout=0.2)).core.repeats["B"]
    assert repeat.is_due(repeat.handled_at + 0.13, -inf)


def test_long_timeouts_need_no_repeats():
    repeat = leader(settings=Settings(heartbeat_timeout=4, election_timeout=4)).core.repeats["B"]
    assert not any(repeat.is_due(repeat.handled_at + tenths / 10, inf) for tenths in range(150))


def test_a_silent_follower_gets_repeats_for_only_one_timeout():
    repeat = leader().core.repeats["B"]
    assert [repeat.is_due(repeat.handled_at + seconds, -inf) for seconds in (0.9, 1.1)] == [True, False]


def test_only_handled_responses_prolong_the_repeats():
    node = leader()
    before = node.core.repeats["B"]
    stall(node)
    assert node.core.repeats["B"] == before
    node.settle()
    assert node.core.repeats["B"].handled_at == node.now


def test_the_answers_keep_a_leader_for_one_more_timeout():
    node = stall(leader())
    assert node.leads()
    node.tick(after=1)
    assert not node.leads()


def test_an_answer_makes_the_leader_ask_on_the_append_stream():
    node = leader()
    answer(node, node.core.repeats["B"])
    answer(node, node.core.repeats["B"])
    assert [send.on_stream for send in node.heartbeats("B")] == [True]


def test_the_answers_of_an_earlier_term_keep_no_leader():
    node = leader()
    earlier = [*node.core.repeats.values()]
    node.tick(after=1.5)
    elect(node)
    node.settle()
    assert not stall(node, earlier).leads()


def test_the_answers_from_a_former_address_keep_no_leader():
    node = leader()
    former = [each._replace(to=replace(each.to, address="old:1")) for each in node.core.repeats.values()]
    assert not stall(node, former).leads()


def test_the_answer_of_a_server_that_was_removed_meanwhile_is_ignored():
    node = leader()
    repeat = node.core.repeats["B"]
    node.step(ChangeMembership("change", Change(ChangeCommand.REMOVE_SERVER, "B")))
    node.settle()
    answer(node, repeat)
    assert (node.effects, node.leads()) == ([], True)


def test_the_answers_of_a_stranger_keep_no_leader():
    assert not stall(leader(), sender=Peer("X", "b:1", cluster_id="theirs")).leads()


def test_the_answers_of_a_go_node_keep_a_leader():
    assert stall(leader(), sender=Peer()).leads()


def test_the_answers_extend_no_lease_confirm_no_read_and_commit_nothing():
    node = leader(settings=Settings(lease_reads=True))
    node.propose("write")
    node.durable()
    stall(node)
    node.step(ReadIndex("read", lease=True))
    answer(node, node.core.repeats["B"])
    assert node.outcomes == {}
    node.settle()
    assert node.outcomes.keys() == {"read", "write"}


def test_their_senders_count_as_alive_for_a_demotion():
    node = stall(leader())
    node.step(ChangeMembership("change", Change(ChangeCommand.DEMOTE_VOTER, "C")))
    assert not node.core.configurations.latest.is_voter("C")


def test_their_senders_can_succeed_the_leader():
    node = stall(leader())
    node.step(TransferLeadership("transfer", "", ""))
    assert node.sent(TimeoutNowRequest)


def test_the_reports_in_their_answers_make_a_leader_give_way():
    """R29: if each turn of its event loop is long, the leader gets no other answers."""
    node = leader()
    node.now += 1.2
    for repeat in node.core.repeats.values():
        response = AppendEntriesResponse(2, 2, True, sender=peer(repeat.to.id), unreachable=("A",))
        node.step(RepeatAnswered(repeat, response, node.now - 0.05))
    node.tick()
    assert node.sent(TimeoutNowRequest)
