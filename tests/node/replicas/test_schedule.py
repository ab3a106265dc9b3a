"""Which reports of a different effect bring a round forward."""

import asyncio
from types import SimpleNamespace

import pytest

from pyraft_lite import State
from pyraft_lite.node.replicas.schedule import Schedule
from pyraft_lite.pb.private.raft_status_pb2 import NodeResponse

MODULE = "pyraft_lite.node.replicas.schedule"


def leader_with_reports(monkeypatch, voters, entries):
    """Returns a leader and its schedule. The last round was at entry 5, and followers differ at ``entries``."""
    statuses = dict(enumerate(NodeResponse(applied_index=9, trouble={"differing_entry": each}) for each in entries))
    monkeypatch.setattr(f"{MODULE}.ask_other_voters", lambda *_: asyncio.sleep(0, statuses))
    configuration = SimpleNamespace(voters=range(voters))
    raft = SimpleNamespace(
        state=State.LEADER, internal=SimpleNamespace(managed=object()), applied_index=9, configuration=configuration
    )
    schedule = Schedule(raft, 60)
    schedule.note_round_entry(5)
    return raft, schedule


@pytest.mark.parametrize(
    ("voters", "entries", "is_early"),
    [(3, [6, 7], True), (3, [6, 0], False), (3, [6], False), (3, [6, 4], False), (4, [6, 6, 0], False)],
)
async def test_an_early_round_needs_new_reports_from_a_majority(monkeypatch, voters, entries, is_early):
    _, schedule = leader_with_reports(monkeypatch, voters, entries)
    assert await schedule.is_contradicted(None) == is_early


async def test_early_rounds_are_ten_minutes_apart(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(f"{MODULE}.system", clock)
    raft, schedule = leader_with_reports(monkeypatch, 3, [6, 6])
    for now, is_early in (0, True), (599, False), (600, True), (601, False):
        clock.now = now
        raft.applied_index += 1
        assert await schedule.is_contradicted(None) == is_early
