"""Bugs of replication."""

from dataclasses import replace
from math import inf
from typing import Any

import pytest

from pyraft_lite.core import RawNode, follower
from pyraft_lite.core.events import RpcResponse
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.messages import AppendEntriesResponse
from pyraft_lite.core.progress import Mode, Progress, Purpose, Sent
from pyraft_lite.core.replication import Replication
from pyraft_lite.core.settings import MAX_APPEND_ENTRIES
from tests.sim.mutants.mutant import mutant


@mutant("R7", budget=200)
def duplicates_truncate(patch: pytest.MonkeyPatch) -> None:
    """A delayed append truncates later entries, even without a conflict."""

    def append_new(node: RawNode, request: Any) -> None:
        new = [entry for entry in request.entries if entry.index > node.commit_index]
        if new:
            if new[0].index <= node.log.last_index:
                node.truncate(new[0].index)
            node.append(new)

    patch.setattr(follower, "_append_new", append_new)


@mutant("R7")
def conflicts_are_kept(patch: pytest.MonkeyPatch) -> None:
    """Entries that we have are skipped by their index, without a look at their term."""

    def append_new(node: RawNode, request: Any) -> None:
        new = [entry for entry in request.entries if entry.index > node.log.last_index]
        if new:
            node.append(new)

    patch.setattr(follower, "_append_new", append_new)


@mutant("R7")
def no_look_at_the_entry_before(patch: pytest.MonkeyPatch) -> None:
    """Entries are appended wherever the log is long enough, whatever the term of the entry before them."""
    patch.setattr(follower, "_matches", lambda node, request: request.prev_index <= node.log.last_index)


@mutant("R8")
def rejections_are_believed(patch: pytest.MonkeyPatch) -> None:
    """The last index in a rejection counts as matching."""
    original = Replication._rejected

    def rejected(replication: Replication, sent: Sent, response: Any) -> None:
        original(replication, sent, response)
        sent.peer.match = max(sent.peer.match, response.last_log)

    patch.setattr(Replication, "_rejected", rejected)


@mutant("R8")
def a_hint_counts_as_a_match(patch: pytest.MonkeyPatch) -> None:
    """The last index in a success counts as matching, though it may lie beyond what the request verified."""
    original = Replication.handle_response

    def handle_response(replication: Replication, rpc_id: int, response: Any) -> bool:
        sent = replication._in_flight.get(rpc_id)
        is_known = original(replication, rpc_id, response)
        if sent is not None and isinstance(response, AppendEntriesResponse) and response.success:
            sent.peer.match = max(sent.peer.match, min(response.last_log, replication._node.log.last_index))
        return is_known

    patch.setattr(Replication, "handle_response", handle_response)


@mutant("R5")
def a_heartbeat_says_that_logs_match(patch: pytest.MonkeyPatch) -> None:
    """The answer to a heartbeat counts as one to an append."""
    original = Replication.handle_response

    def handle_response(replication: Replication, rpc_id: int, response: Any) -> bool:
        sent = replication._in_flight.get(rpc_id)
        is_known = original(replication, rpc_id, response)
        if sent is not None and sent.purpose is Purpose.HEARTBEAT:
            sent.peer.match = max(sent.peer.match, min(response.last_log, replication._node.log.last_index))
        return is_known

    patch.setattr(Replication, "handle_response", handle_response)


@mutant("R8")
def the_match_moves_back_and_next_with_it_never(patch: pytest.MonkeyPatch) -> None:
    """After a rejection, the leader repeats the same index for ever."""

    def rejected(replication: Replication, sent: Sent, response: Any) -> None:
        replication._probe(sent.peer)
        sent.peer.is_paused = True
        sent.peer.next = sent.prev_index + 1

    patch.setattr(Replication, "_rejected", rejected)


@mutant("R8")
def lost_messages_of_a_pipeline_are_not_sent_again(patch: pytest.MonkeyPatch) -> None:
    """After a failure of the pipeline, the leader does not send the lost entries again."""

    def failed(replication: Replication, peer: Progress, reason: str) -> None:
        replication._forget_sent(peer, keep=(Purpose.HEARTBEAT, Purpose.CONFIRMATION))
        if peer.mode is Mode.SNAPSHOT:
            peer.mode = Mode.PROBE
        peer.is_paused = True

    patch.setattr(Replication, "_failed", failed)
    patch.setattr(Replication, "_rejected", lambda replication, sent, response: replication._failed(sent.peer, ""))


@mutant("R5", budget=200)
def a_newer_term_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A leader ignores a newer term in a response."""
    original = RawNode._dispatch

    def dispatch(node: RawNode, event: Any) -> None:
        if isinstance(event, RpcResponse) and isinstance(node.role, Leader):
            node.role.rpc_response(event)
        else:
            original(node, event)

    patch.setattr(RawNode, "_dispatch", dispatch)
    patch.setattr(Leader, "_quorum_deadline", lambda leader: inf)


@mutant("R8")
def answers_of_a_pipeline_are_mixed_up(patch: pytest.MonkeyPatch) -> None:
    """Each response counts for the latest unanswered request."""
    original = Replication.handle_response

    def handle_response(replication: Replication, rpc_id: int, response: Any) -> bool:
        in_flight = replication._in_flight
        answered = in_flight.get(rpc_id)
        if answered is not None and answered.purpose is Purpose.APPEND:
            rpc_id = max(
                rpc_id
                for rpc_id, sent in in_flight.items()
                if sent.peer is answered.peer and sent.purpose is Purpose.APPEND
            )
        return original(replication, rpc_id, response)

    patch.setattr(Replication, "handle_response", handle_response)


@mutant("R8", profile="network")
def the_match_follows_every_answer(patch: pytest.MonkeyPatch) -> None:
    """The answer to an earlier request takes the match index back."""
    original = Replication._accepted

    def accepted(replication: Replication, sent: Sent) -> None:
        original(replication, sent)
        sent.peer.match = sent.last_index

    patch.setattr(Replication, "_accepted", accepted)


@mutant("R8", "R9", budget=400, profile="transfers")
def answers_of_an_earlier_term_count(patch: pytest.MonkeyPatch) -> None:
    """Request ids restart with each term, so that late responses count for new requests."""
    original = RawNode.become_leader

    def become_leader(node: RawNode) -> None:
        node._rpc_id = 0
        original(node)

    patch.setattr(RawNode, "become_leader", become_leader)


@mutant("R17")
def messages_without_a_limit(patch: pytest.MonkeyPatch) -> None:
    """One message contains all entries that a server lacks."""
    original = Replication._send_append

    def send_append(replication: Replication, peer: Progress) -> None:
        settings = replication._node.settings
        replication._node.settings = replace(settings, max_append_entries=MAX_APPEND_ENTRIES)
        original(replication, peer)
        replication._node.settings = settings

    patch.setattr(Replication, "_send_append", send_append)
