"""Remarks on wrong clocks. They do not affect the health, since the log's time may be ahead for years."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pyraft_lite.core.entry import CLOCK_TOLERANCE_SECONDS
from pyraft_lite.pb.private.raft_status_pb2 import Member
from pyraft_lite.status.comparison import find_leader

SEE_RUNBOOK = 'see the runbook "Wrong clock"'


class Offset(NamedTuple):
    """The bounds of the seconds by which a member's clock is ahead of ours. A slow answer only widens them."""

    least: float
    most: float


def remark_on_clocks(members: Sequence[Member], offsets: Mapping[str, Offset]) -> str:
    """Returns a remark for the verdict, or "". ``offsets`` has the members that have told their time, by id."""
    remarks = [_describe_skew(offsets)]
    if leader := find_leader(members):
        remarks.append(describe_log_time(leader.node.log_time_ahead))
    found = ", and ".join(filter(None, remarks))
    return f"{found}: {SEE_RUNBOOK}" if found else ""


def describe_log_time(seconds_ahead: float) -> str:
    """Returns "" unless the log's time is well ahead of the voters' clocks."""
    if seconds_ahead <= CLOCK_TOLERANCE_SECONDS:
        return ""
    return f"the log's time is {_roughly(seconds_ahead)} ahead of the voters' clocks"


def _describe_skew(offsets: Mapping[str, Offset]) -> str:
    fastest = max((each.least for each in offsets.values()), default=0)
    slowest = min((each.most for each in offsets.values()), default=0)
    if fastest - slowest <= CLOCK_TOLERANCE_SECONDS:
        return ""
    middle = (fastest + slowest) / 2
    ahead = sorted(name for name, each in offsets.items() if each.least > middle)
    behind = sorted(name for name, each in offsets.items() if each.most < middle)
    few, side, many = (behind, "behind", ahead) if len(behind) < len(ahead) else (ahead, "ahead of", behind)
    return f"the clocks differ by {_roughly(fastest - slowest)}, with {' and '.join(few)} {side} {' and '.join(many)}"


def _roughly(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 1.9 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} seconds"
