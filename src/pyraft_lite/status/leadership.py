"""The one rule for who should lead a service (G27). ``node/replicas/handover.py`` and ``sqlite/orm/rollout.py`` ask it.

A node's condition gives its *ability*: what it could do for clients as the leader. A leader yields only to a voter that
can do more. A voter asks for the leadership only to run a revision, and only if it could write. So no two nodes yield
to each other, and healthy ones never do.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from pyraft_lite.pb.private.raft_status_pb2 import NodeResponse
from pyraft_lite.status.comparison import DIFFERENT, EQUAL
from pyraft_lite.status.verdict import LARGEST_LAG

SUCCESSOR_LAG = 1000
"""A voter that lacks more entries might not catch up during a transfer."""


class Ability(IntEnum):
    NOTHING = 0
    READ = 1
    WRITE = 2


class Condition(NamedTuple):
    """The facts about one voter. The defaults describe a healthy one.

    Attributes:
        is_ready: It has caught up, has a usable disk, and is not stuck. A leader does not yield for lack of that.
        rejects_writes: As the leader, it would reject writes, because of its own floor or that of a different voter.
        is_in_minority: Only a node itself knows this. It has then also diverged.
    """

    is_ready: bool = True
    is_corrupt: bool = False
    has_diverged: bool = False
    is_in_minority: bool = False
    is_low_on_space: bool = False
    is_below_floor: bool = False
    rejects_writes: bool = False
    has_pending_revision: bool = False
    has_failed_revision: bool = False


def handicap(node: Condition) -> tuple[Ability, str]:
    """Returns what a node could do as the leader, and why it could not do more."""
    if node.has_failed_revision:
        return Ability.NOTHING, "has failed to run its revisions"
    if node.has_pending_revision and node.rejects_writes:
        return Ability.NOTHING, "lacks the disk space for its revisions"
    if node.is_corrupt:
        return Ability.READ, "has a corrupt database"
    if node.is_in_minority:
        return Ability.READ, "has a minority replica"
    if node.is_below_floor:
        return Ability.READ, "is out of disk space"
    return Ability.WRITE, ""


def ability(node: Condition) -> Ability:
    """Returns what a node could do as the leader."""
    return handicap(node)[0]


def ability_as_successor(voter: Condition) -> Ability:
    """Like :func:`ability`, but a voter with doubtful data is no successor. One that can write is *fit*."""
    if not voter.is_ready or voter.is_corrupt or voter.has_diverged:
        return Ability.NOTHING
    return ability(voter)


def should_yield(leader: Condition, voter: Condition, *, is_trusted: bool) -> bool:
    """Returns whether a leader should transfer its leadership to a voter. See :func:`is_trusted`."""
    if ability_as_successor(voter) <= ability(leader):
        return False
    if ability(leader) is Ability.NOTHING or leader.is_corrupt:
        return True
    if leader.has_diverged and not is_trusted:
        return False
    # Leadership would otherwise circle among volumes that fill at the same rate.
    return leader.is_in_minority or not voter.is_low_on_space


def should_ask(voter: Condition, leader: Condition, *, can_commit: bool = True) -> bool:
    """Returns whether a voter should ask for the leadership, to run its revisions. The leader's own go first.

    Args:
        can_commit: Whether the disks of a majority still accept commands.
    """
    if leader.has_pending_revision and ability(leader) is Ability.WRITE:
        return False
    return can_commit and voter.has_pending_revision and ability_as_successor(voter) is Ability.WRITE


def is_trusted(voter: NodeResponse, *, differs_at: int, least_uptime: float) -> bool:
    """Returns whether a leader that has diverged at an entry may take a voter's data for better than its own.

    A restart forgets that a node was equal, but not that it was different. So a voter without a result counts too.
    """
    rounds = voter.findings.rounds
    was_equal = rounds.equal_index >= differs_at or rounds.equal_index == 0
    return was_equal and rounds.uptime > least_uptime


def rank(
    voter: NodeResponse, condition: Condition, lag: int, *, needs_snapshot: bool
) -> tuple[int, bool, bool, bool, int, str]:
    """Sorts the best successor first. A pending revision may still fail.

    A leader in the minority withholds its snapshot, so a voter that needs one cannot catch up during a transfer.
    """
    is_equal = voter.findings.outcome == EQUAL
    is_pending = condition.has_pending_revision
    return -ability_as_successor(condition), needs_snapshot, is_pending, not is_equal, lag, voter.id


def blocking_voters(voters: Iterable[NodeResponse]) -> list[str]:
    """Returns the voters for whose sake a leader that is low on space rejects writes.

    A full voter accepts no commands, so it needs no protection, and no deletion could release the writes.
    """
    return [each.id for each in voters if each.trouble.below_floor and not each.disk_full]


def condition_of(node: NodeResponse, voters: Iterable[NodeResponse] = (), lag: int = 0) -> Condition:
    """Reads the status of a node that lacks ``lag`` entries, beside those of the other ``voters``."""
    trouble = node.trouble
    has_caught_up = lag <= SUCCESSOR_LAG and node.commit_index - node.applied_index <= LARGEST_LAG
    is_blocked = trouble.low_space and bool(blocking_voters(voters))
    return Condition(
        is_ready=has_caught_up and not (node.disk_full or node.disk_hangs or node.busy.is_stuck),
        is_corrupt=trouble.is_corrupt,
        has_diverged=node.findings.outcome == DIFFERENT,
        is_low_on_space=trouble.low_space,
        is_below_floor=trouble.below_floor,
        rejects_writes=trouble.rejects_writes or trouble.below_floor or is_blocked,
        has_pending_revision=bool(trouble.revisions.pending),
        has_failed_revision=bool(trouble.revisions.error),
    )
