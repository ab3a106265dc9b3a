"""A member that moves to the address of a voter with an unknown disk counts only once (R27)."""

from dataclasses import replace

import pytest

from pyraft_lite.core.configuration import Configuration, Suffrage
from pyraft_lite.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    IntroduceRequest,
    IntroduceResponse,
    Peer,
    RequestPreVoteRequest,
    RequestVoteRequest,
)
from tests.core.driver import Node, elect, log_of, peer, server

MOVED = Peer("C", "b:1", disk_id="disk of C")


def after_move():
    """Returns one of four voters. It has found C at the address of B."""
    servers = (*map(server, "ABD"), replace(server("C"), disk_id=MOVED.disk_id), server("N", Suffrage.NONVOTER))
    node = Node(log=log_of(Configuration(servers)))
    node.tick_at_deadline()
    node.tick_at_deadline()
    for send, _ in node.sent(IntroduceRequest):
        if send.to.address == MOVED.address:
            node.answer(send, IntroduceResponse(MOVED))
        else:
            node.fail(send)
    return node


def campaign(node, addresses):
    """Starts an election in which only the nodes at these addresses vote."""
    node.tick_at_deadline()
    for kind in (RequestPreVoteRequest, RequestVoteRequest):
        for send, _ in node.sent(kind):
            if send.to.address in addresses:
                node.answer(send)
        node.durable()


@pytest.mark.parametrize(("addresses", "wins"), [(["b:1"], False), (["b:1", "d:1"], True)])
def test_a_moved_voter_has_one_vote(addresses, wins):
    node = after_move()
    campaign(node, addresses)
    assert node.leads() == wins


def test_a_candidate_asks_a_voter_whose_address_equals_its_own_default():
    servers = (replace(server("A"), address="proxy:1"), replace(server("B"), address="a:1"))
    node = Node(log=log_of(Configuration(servers)))
    campaign(node, ["a:1"])
    assert node.leads()


@pytest.mark.parametrize(("sender", "counts"), [(MOVED, True), (peer("B"), True), (peer("N"), False)])
def test_the_node_at_a_shared_address_counts_at_most_once(sender, counts):
    node = after_move()
    elect(node)
    node.durable()
    noop = node.core.log.last_index
    for send, request in node.sent(AppendEntriesRequest):
        if send.to.address == MOVED.address:
            node.answer(send, AppendEntriesResponse(request.term, noop, True, sender=sender))
    assert node.core.commit_index < noop
    node.answer_all("D")
    assert (node.core.commit_index == noop) == counts
