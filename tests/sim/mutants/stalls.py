"""Bugs of the heartbeats that are repeated during a stall."""

from pyraft_lite.core.repeats import Repeat
from pyraft_lite.core.replication import Replication
from tests.sim.mutants.mutant import mutant


def after_an_answer(patch, change):
    """Calls ``change`` with the node, the follower's progress and the event."""
    original = Replication.handle_repeat

    def handle_repeat(replication, event):
        original(replication, event)
        peer = replication.peers.get(event.repeat.to.id)
        if peer is not None and peer.heard == event.at:
            change(replication._node, peer, event)

    patch.setattr(Replication, "handle_repeat", handle_repeat)


@mutant("R31", "R16", budget=200, profile="stalls")
def a_repeat_extends_the_lease(patch):
    """The lease counts from the arrival of the answer to a repeated heartbeat."""

    def extend(node, peer, event):
        peer.contact = max(peer.contact, event.at)

    after_an_answer(patch, extend)


@mutant("R31", "R16", budget=200, profile="stalls")
def a_repeat_confirms_reads(patch):
    """The answer to a repeated heartbeat counts for the reads that wait when the leader handles it."""

    def confirm(node, peer, event):
        peer.confirmed = node.next_rpc_id()
        if node.role.reads.waiting:
            node.role.reads.check()

    after_an_answer(patch, confirm)


@mutant("R31", profile="busy")
def no_heartbeat_is_repeated(patch):
    """The followers of a stalled leader start an election."""
    patch.setattr(Repeat, "is_due", lambda *_: False)


@mutant("R31", profile="busy")
def a_leader_ignores_the_answers_to_repeats(patch):
    """After a stall, the leader steps down, although its followers have kept following it."""
    patch.setattr(Replication, "handle_repeat", lambda *_: None)
