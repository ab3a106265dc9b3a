"""Keeps routine snapshots from pushing the rare events out of a bounded timeline."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Protocol

SNAPSHOTS_PER_KIND = 3
"""How many of the snapshots that one node has taken stay in a timeline, and how many of those that it has received."""


class _Event(Protocol):
    @property
    def text(self) -> str: ...


def thin_out_snapshots[E: _Event](milestones: Sequence[E]) -> list[E]:
    """Returns the milestones without each node's older snapshots. The oldest come first, in both lists."""
    kept, seen = [], Counter[str]()
    for each in reversed(milestones):
        if snapshot := re.fullmatch(r"(.+) a snapshot up to entry \d+", each.text):
            seen[snapshot[1]] += 1
            if seen[snapshot[1]] > SNAPSHOTS_PER_KIND:
                continue
        kept.append(each)
    return kept[::-1]
