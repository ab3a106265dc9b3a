"""Searches for the last entry that a follower on hashicorp/raft shares with the leader (R8).

A *position* is the ``prev_index`` of a probe. Our own followers accept every position up to the shared entry, so the
leader may step back too far without harm. A Go follower accepts only the end of its log, and the entries that it still
stores. It rejects a compacted position just as it rejects a conflict:

    index      ..  10  11  12  13  14  15  16
    leader          1   1   1   3   3   3   3    (the terms of the entries)
    follower        -   1   1   2   2   2   2    (its snapshot ends at 10)

Only 11 and 12 are accepted here, and steps that double would try 16, 15, 13 and 9. So this search tries every position,
from the follower's end downward, at the price of one round trip per entry. If none is accepted, only a snapshot helps
(R15).
"""

from dataclasses import dataclass

from pyraft_lite.core.messages import AppendEntriesResponse


@dataclass(slots=True)
class GoSearch:
    """A search, which starts with a rejection, and finishes when the follower accepts entries or a snapshot.

    Attributes:
        end: The last index of the follower's log or snapshot. If the follower reports a different one, its log has
            changed, and the search starts over.
        has_met_gap: The follower accepted a position, but its log has a gap between that position and ``end``. It
            cannot store the entries of the gap, so further probes are useless, and it needs a snapshot.
    """

    end: int
    has_met_gap: bool = False

    def omits_entries(self, prev_index: int) -> bool:
        """Returns whether a probe at this position should omit its entries.

        A search can take thousands of probes, and each would otherwise carry a full batch only to be rejected. There
        are two exceptions: the probe at the follower's end usually succeeds, and a probe at index 0 without entries
        could be taken for a heartbeat.
        """
        return 0 < prev_index < self.end


def continue_search(
    search: GoSearch | None, rejected_index: int, response: AppendEntriesResponse, last_index: int
) -> tuple[GoSearch, int]:
    """Returns the search after a rejection, and the position to try next.

    Args:
        rejected_index: The previous index of the rejected request.
        last_index: The end of the leader's log.
    """
    end = response.last_log
    if not response.no_retry_backoff:
        # hashicorp/raft sets no_retry_backoff if the position does not match. So this position matched, and the
        # follower failed to store the entries. Below its end, it first looks up its own entries to compare them, and
        # fails if one is missing: its log has a gap. At its end, only its disk can have failed, so we retry.
        return GoSearch(end, has_met_gap=rejected_index < end), rejected_index
    if search is None or search.end != end:
        # Start at the follower's end, even if that lies above the rejected position. Suppose that it stored entries 11
        # to 20, its response was lost, and it compacted up to 15. It now rejects our probe at 10 and every position
        # below, but accepts 20.
        search, first = GoSearch(end), min(end, last_index)
        if first != rejected_index:
            return search, first
    return search, max(rejected_index - 1, 0)
