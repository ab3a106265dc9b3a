"""Bugs that show on long links, and under one-sided faults."""

from math import inf

import pytest

from pyraft_lite.core.follower import Follower
from pyraft_lite.core.leader import Leader
from pyraft_lite.core.leadership_transfer import Transfer
from pyraft_lite.core.progress import Progress
from pyraft_lite.core.reachability import Probes
from pyraft_lite.core.replication import Replication
from tests.sim.mutants.mutant import mutant


@mutant("R13", profile="distant")
def the_quorum_check_uses_the_read_lease(patch: pytest.MonkeyPatch) -> None:
    """A leader steps down 500 ms after it sent the last request that was answered."""
    patch.setattr(
        Leader, "_quorum_deadline", lambda leader: leader._quorum_contact() + leader.node.settings.leader_lease_timeout
    )


@mutant("R16", "R13", budget=0)
def the_read_lease_counts_from_arrival(patch: pytest.MonkeyPatch) -> None:
    """A late response extends the lease beyond the promise of its sender."""
    patch.setattr(Leader, "_quorum_contact", lambda leader: leader.quorum_value(leader.node.now, lambda x: x.heard))


@mutant("R17")
def a_long_link_overrides_an_explicit_window(patch: pytest.MonkeyPatch) -> None:
    """More appends are in flight than an explicit ``max_in_flight`` permits."""

    def room_at(replication: Replication, peer: Progress) -> float:
        return peer.link.has_room_at(peer.appends, replication._node.settings.max_in_flight)

    patch.setattr(Replication, "_room_for_append_at", room_at)


@mutant("R28", profile="one-sided")
def heartbeats_keep_a_leader_that_cannot_commit(patch: pytest.MonkeyPatch) -> None:
    """A leader stays although none of its commands arrive."""
    patch.setattr(Leader, "_explain_stall", lambda leader: "")


@mutant("R28", profile="one-sided")
def a_leader_that_gave_way_campaigns_at_once(patch: pytest.MonkeyPatch) -> None:
    """Its longer log wins the next election."""
    patch.setattr(Follower, "abstain", lambda follower, seconds: None)


@mutant("R29", profile="one-sided")
def an_unreachable_leader_stays(patch: pytest.MonkeyPatch) -> None:
    """A leader ignores that nobody can connect to it."""
    patch.setattr(Transfer, "start_among", lambda transfer, server_ids: None)


@mutant("R29", profile="one-sided")
def followers_probe_only_once(patch: pytest.MonkeyPatch) -> None:
    """A follower does not notice that its leader has become unreachable."""
    patch.setattr(Probes, "ended", lambda probes, event: setattr(probes, "_due", inf))
