"""The observers of a node, and the records that it keeps for its status and metrics."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable

from pyraft_lite.core.effects import Cause, Milestone, RoleChanged


class Observers:
    """``Dispatcher`` calls the observers and updates the records. ``Raft`` exposes and documents both."""

    def __init__(self) -> None:
        self.of_role: list[Callable[[RoleChanged], object]] = []
        self.of_members: list[Callable[[], None]] = []
        self.removed = asyncio.Event()
        self.milestones: deque[Milestone] = deque(maxlen=50)
        self.elections: dict[str, int] = dict.fromkeys(Cause, 0)
        self.snapshots_sent: Counter[str] = Counter()
