"""Searches for the last entry that a follower on hashicorp/raft shares with the leader (R8).

Our own followers accept every position up to that entry, so the leader may jump past it. A Go follower accepts only the
end of its log, and the entries that it still stores. It rejects a compacted position just as it rejects a conflict:

    index      ..  10  11  12  13  14  15  16
    leader          1   1   1   3   3   3   3    (the terms of the entries)
    follower        -   1   1   2   2   2   2    (its snapshot ends at 10)

Only 11 and 12 are accepted here, and steps that double would try 16, 15, 13 and 9. So this search tries every position,
from the follower's end downward. If none is accepted, only a snapshot helps (R15).
"""

from dataclasses import dataclass

from pyraft_lite.core.messages import AppendEntriesResponse


@dataclass(slots=True)
class GoSearch:
    """A search that has begun with a rejection, and that finishes when the follower accepts entries or a snapshot.

    Attributes:
        end: The last index of the follower's log or snapshot. If that changes, the search is void.
        has_met_gap: The follower lacks entries between an accepted position and its end. It cannot store them, so no
            position is worth trying.
    """

    end: int
    has_met_gap: bool = False

    def omits_entries(self, prev_index: int) -> bool:
        """Returns whether a probe at this position should omit its entries, since thousands of probes may follow.

        The probe at the end usually succeeds. One at index 0 needs entries, or it would be a heartbeat.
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
        # The position has matched, but the entries were not stored. Below its end, the follower first looks up its own
        # entries to compare them, and fails if one is missing. At its end, only its disk can fail, so we try again.
        return GoSearch(end, has_met_gap=rejected_index < end), rejected_index
    if search is None or search.end != end:
        # The first position may lie above the rejected one: if a response was lost, the follower has more of our
        # entries than we know, and has perhaps compacted the others.
        search, first = GoSearch(end), min(end, last_index)
        if first != rejected_index:
            return search, first
    return search, max(rejected_index - 1, 0)
