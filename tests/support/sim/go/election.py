"""A Go node as a voter and as a candidate."""

from functools import partial

from pyraft_lite.core import HardState, State
from pyraft_lite.core.messages import (
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
)


def pre_vote(node, request):
    if not _considers(node, request, is_transfer=False):
        return RequestPreVoteResponse(node.term, False, sender=node.me)
    granted = _may_lead(node, request.sender) and _is_up_to_date(node, request)
    return RequestPreVoteResponse(request.term, granted, sender=node.me)  # Rule 15.


def vote(node, request):
    granted = False
    if _considers(node, request, is_transfer=request.leadership_transfer):
        if request.term > node.term:
            node.follow(request.term)
        if _may_lead(node, request.sender):
            if not node.voted_for and _is_up_to_date(node, request):
                node.disk.hard_state, node.last_contact = HardState(node.term, request.sender.address), node.now
            granted = node.voted_for == request.sender.address  # Rule 18.
    return RequestVoteResponse(node.term, granted, node.me)


def _considers(node, request, *, is_transfer):
    """Returns False if the node ignores a request, including its term (rules 13 and 14)."""
    latest, candidate = node.configurations.latest, request.sender
    is_stranger = latest and latest.get(candidate.id) is None
    has_different_leader = node.leader and node.leader.address != candidate.address and not is_transfer
    return not is_stranger and not has_different_leader and request.term >= node.term


def _may_lead(node, candidate):
    return not node.configurations.latest or node.configurations.latest.is_voter(candidate.id)


def _is_up_to_date(node, request):
    return (request.last_term, request.last_index) >= (node.log.end.term, node.log.end.index)


class Candidate:
    """One round of pre-votes and votes. A transfer skips the pre-votes."""

    state = State.CANDIDATE

    def __init__(self, node, is_transfer):
        self._node, self.is_transfer = node, is_transfer
        self._term = node.term + 1

    def begin(self):
        if self.is_transfer:
            self._request_votes()
        else:
            self._ask(RequestPreVoteRequest(self._term, self._node.me, *self._node.log.end))

    def deadline(self):
        return self._timeout_at

    def tick(self):
        self._node.campaign()

    def _request_votes(self):
        node = self._node
        node.disk.hard_state = HardState(self._term, node.me.address if _may_lead(node, node.me) else "")
        self._ask(RequestVoteRequest(self._term, node.me, *node.log.end, self.is_transfer))

    def _ask(self, request):
        node = self._node
        self._request, self._granted = request, 0
        self._timeout_at = node.after_random(node.settings.election_timeout)
        for server in node.configurations.latest.voters:
            if server.id != node.me.id:
                node.send(server, request, partial(self._handle_response, request))
        if node.configurations.latest.is_voter(node.me.id):
            self._count_vote()

    def _handle_response(self, request, response):
        if response is None or request is not self._request:
            return
        if response.term > self._term:  # Rule 16.
            self._node.follow(response.term)
        elif response.granted:
            self._count_vote()

    def _count_vote(self):
        self._granted += 1
        if self._granted < self._node.configurations.quorum:
            return
        if isinstance(self._request, RequestPreVoteRequest):
            self._request_votes()
        else:
            self._node.lead()
