"""Tells cut links from failed nodes, by the probes that the followers report."""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from typing import NamedTuple

from pyraft_lite.core.reachability import UNREACHABLE_AFTER_ROUNDS
from pyraft_lite.pb.private.raft_status_pb2 import Member, NodeResponse

MARGIN = 2.0
"""Seconds into a member's silence from which a probe proves that it is still up. A member may fail just before the next
heartbeat, and the members do not report at the same instant."""


class Cut(NamedTuple):
    """A link on which ``source`` cannot connect to ``target``, and, if it ``is_mutual``, vice versa.

    If the target ``is_stalled``, the link itself probably works.
    """

    source: str
    target: str
    error: str
    is_mutual: bool
    is_stalled: bool = False

    def __str__(self) -> str:
        if self.is_stalled:
            return f"{self.target} accepts connections from {self.source}, but does not answer on them"
        if self.is_mutual:
            return f"{self.source} and {self.target} cannot connect to each other ({self.error})"
        return f"{self.source} cannot connect to {self.target} ({self.error})"


def find_cuts(members: Sequence[Member]) -> list[Cut]:
    """Returns the cut links between the followers among ``members``.

    A link is unknown until both ends have probed it for UNREACHABLE_AFTER_ROUNDS rounds. Otherwise, the probes that
    failed while a member was down would count against the link after its restart.
    """
    cuts = []
    for one, other in combinations(members, 2):
        forward, backward = _probes(one, other), _probes(other, one)
        if min(forward.rounds, backward.rounds) < UNREACHABLE_AFTER_ROUNDS:
            continue
        links = (one.id, other.id, forward, backward), (other.id, one.id, backward, forward)
        # A member that stalls also fails its own probes, so its peer's are the better evidence.
        for source, target, probes, reverse in sorted(links, key=lambda link: not link[2].is_stalled):
            if probes.failures >= UNREACHABLE_AFTER_ROUNDS:
                cuts.append(Cut(source, target, probes.error, reverse.failures > 0, probes.is_stalled))
                break
    return cuts


def count_lost_voters(cuts: Sequence[Cut]) -> int:
    """Returns how many voters to disregard so that all others reach each other. It may overestimate for many cuts.

    Only such a group is sure to elect a leader: a voter that reaches both ends of a cut may have the shortest log.
    """
    lost, links = 0, [(cut.source, cut.target) for cut in cuts]
    while links:
        [(worst, _)] = Counter(name for link in links for name in link).most_common(1)
        links = [link for link in links if worst not in link]
        lost += 1
    return lost


def find_witness(silent: Member, members: Sequence[Member]) -> Member | None:
    """Returns a follower that has reached a member since that member stopped answering the leader, or None."""
    for member in members:
        probes = _probes(member, silent)
        if probes.rounds and not probes.failures and probes.age + MARGIN < silent.silence:
            return member
    return None


def find_stalled(members: Sequence[Member]) -> set[str]:
    """Returns the ids of the members that look down, although their machines accept connections."""
    stalled = {each.id for member in members for each in member.node.probes if each.is_stalled}
    return {member.id for member in members if member.error and member.id in stalled}


def _probes(source: Member, target: Member) -> NodeResponse.Probes:
    return next((each for each in source.node.probes if each.id == target.id), NodeResponse.Probes())
