"""The faults that both simulators inject."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import permutations


class Kind(Enum):
    """The kinds of faults: their names in reports, and their relative frequencies in the profile ``mixed``.

    Attributes:
        label: The name of the fault in reports.
        weight: The default relative frequency of the fault; see ``Profile.kinds``.
    """

    CRASH = ("crash", 15)
    RESTART = ("quick restart", 10)
    BLACKOUT = ("blackout", 5)
    PARTITION = ("partition", 12)
    PARTIAL_PARTITION = ("partial partition", 6)
    ONE_WAY_PARTITION = ("one-way partition", 10)
    SLOW_LINK = ("slow link", 4)
    BROKEN_CONNECTIONS = ("broken connections", 5)
    STALLED_DISK = ("stalled disk", 6)
    FULL_DISK = ("full disk", 4)
    FAILED_WRITE = ("failed write", 4)
    LOST_DISK = ("lost disk", 4)
    UNMOUNTED_DISK = ("unmounted disk", 2)
    NEW_SERVER = ("new server at an old address", 1)
    SLOW_MACHINE = ("slow state machine", 4)
    PAUSE = ("paused process", 6)
    MOVE = ("new addresses", 3)
    COPY = ("copied directory", 1)
    BLACK_HOLE = ("black hole for commands", 2)
    FIREWALL = ("closed port", 2)
    UPGRADE = ("upgrade", 0)
    TRANSFER = ("leadership transfer", 0)
    REMOVAL = ("removed member", 0)
    STALLED_LEADER = ("stalled leader", 0)

    def __init__(self, label: str, weight: int) -> None:
        self.label: str = label
        self.weight: int = weight


@dataclass(frozen=True, slots=True)
class Fault:
    """One planned fault.

    Attributes:
        number: Its index in the plan.
        at, lasts: Start and duration in seconds.
        nodes: Numbers of the affected nodes: one side of a partition, both ends of a link, all nodes of a blackout.
            In a one-way partition, their messages to the others are lost. On a slow link, messages from the first node
            to the second are late. Nodes that move take new addresses if ``refuses`` is set, and otherwise each
            other's.
        refuses: Whether connections are refused at once, not after a timeout. After a crash, the host refuses them. In
            a partition, a firewall does, so that nodes believe that a live leader has crashed (R19).
    """

    number: int
    at: float
    kind: Kind
    lasts: float
    nodes: tuple[int, ...]
    refuses: bool

    def __str__(self) -> str:
        nodes = ", ".join(f"n{node}" for node in self.nodes)
        return f"#{self.number} at {self.at:.3f} s: {self.kind.label} of {nodes} for {self.lasts:.3f} s"


def cut_links(partition: Kind, affected: Sequence[str], hosts: Iterable[str]) -> list[tuple[str, str]]:
    """Returns the links that a partition of the ``affected`` hosts cuts, each as a sender and a receiver."""
    if partition is Kind.PARTIAL_PARTITION:
        return list(permutations(affected, 2))
    boundary = [link for link in permutations(hosts, 2) if (link[0] in affected) != (link[1] in affected)]
    return [link for link in boundary if partition is Kind.PARTITION or link[0] in affected]
