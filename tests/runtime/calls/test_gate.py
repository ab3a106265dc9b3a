"""When the gate closes and opens (G28)."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest

from pyraft_lite import State
from pyraft_lite.core.effects import RoleChanged
from pyraft_lite.core.messages import Peer
from pyraft_lite.runtime.calls import gate as gates

DRAIN, TIMEOUT = 100, 1000


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(gates, "system", clock)
    return clock


@pytest.fixture
def gate():
    """The gate of a leader."""
    gate = gates.Gate(TIMEOUT)
    gate.drain = DRAIN
    change(gate, State.LEADER, "a")
    return gate


def change(gate, state=State.FOLLOWER, leader="", term=1, is_transfer=False, is_member=True):
    event = RoleChanged(state, term, Peer(id=leader, address=leader))
    gate.role_changed(event, is_transfer=is_transfer, is_member=is_member)


async def enter(gate):
    """Enters from a different task, as a call does."""

    async def call():
        return gate.enter()

    return await asyncio.create_task(call())


async def step_down(gate):
    async with gate.draining():
        change(gate)


async def finishes(awaitable):
    task = asyncio.ensure_future(awaitable)
    for _ in range(10):
        await asyncio.sleep(0)
    return task.done() and task.result() is None


async def test_drain_awaits_recent_calls_but_no_old_ones(gate, clock):
    await enter(gate)
    clock.now += DRAIN
    calls = [await enter(gate), await enter(gate)]
    drain = asyncio.create_task(step_down(gate))
    for call in calls:
        assert not await finishes(drain)
        assert gate.is_closed
        gate.leave(call)
    assert await finishes(drain)


@pytest.mark.parametrize(
    ("timeout", "due_at"), [(0.2, 0.1), (10, 9.75), (DRAIN + 0.1, DRAIN - 0.25), (DRAIN + 0.25, inf), (None, inf)]
)
async def test_call_is_due_only_if_it_cannot_wait_for_the_drain(gate, timeout, due_at):
    call = await enter(gate)
    drain = asyncio.create_task(step_down(gate))
    assert not await finishes(drain)
    assert gate.last_chance(timeout) == due_at
    gate.leave(call)
    assert await finishes(drain)


async def test_drain_awaits_due_calls_but_admits_none_after_the_others_have_finished(gate, clock):
    poll = await enter(gate)
    drain = asyncio.create_task(step_down(gate))
    assert not await finishes(drain)
    last_chance = gate.last_chance(10)
    assert not gate.is_due(last_chance)
    clock.now = last_chance
    assert gate.is_due(last_chance)
    due = await enter(gate)
    gate.leave(poll)
    assert not await finishes(drain)
    assert not gate.is_due(last_chance)
    gate.leave(due)
    assert await finishes(drain)


async def test_due_call_may_outlast_the_drain_until_its_own_deadline(gate, clock):
    poll = await enter(gate)
    drain = asyncio.create_task(step_down(gate))
    assert not await finishes(drain)
    clock.now = gate.last_chance(DRAIN + 0.2)
    due = await enter(gate)
    clock.now = DRAIN + 0.1
    gate.leave(poll)
    assert not await finishes(drain)
    gate.leave(due)
    assert await finishes(drain)


async def test_failed_transfers_open_the_gate_after_the_last_one(gate):
    async with gate.draining():
        async with gate.draining():
            held = asyncio.create_task(gate.hold())
        assert not await finishes(held)
    assert await finishes(held)
    assert not gate.is_closed
    assert not gate.has_just_led


def test_unplanned_election_closes_nothing(gate):
    change(gate)
    assert not gate.is_closed
    assert not gate.has_just_led


def test_further_elections_do_not_extend_the_wait(gate, clock):
    change(gate, leader="b")
    for _ in range(2):
        change(gate, State.CANDIDATE, is_transfer=True)
        assert gate.is_closed
        clock.now += TIMEOUT / 2
    assert not gate.is_closed


@pytest.mark.parametrize("event", [{"leader": "b"}, {"state": State.SHUTDOWN}, {"is_member": False}], ids=str)
async def test_gate_opens_once_no_leader_is_expected(gate, event):
    await step_down(gate)
    assert gate.is_closed
    change(gate, **event)
    assert not gate.is_closed


async def test_step_down_and_start_expire(gate, clock):
    await step_down(gate)
    gate.expect_leader()
    for expected in [(True, True), (False, True), (False, False)]:
        assert (gate.is_starting, gate.has_just_led) == expected
        clock.now += TIMEOUT


async def test_returned_call_waits_for_the_leader_of_a_later_term(gate):
    held = asyncio.create_task(gate.hold_for_leader_after(1))
    for leader in ("", "b"):
        assert not await finishes(held)
        change(gate, leader=leader, term=2)
    assert await finishes(held)


async def test_stop_waits_for_a_successor_only_while_calls_are_held(gate, clock):
    await step_down(gate)
    clock.now += gates.LINGER
    assert await finishes(gate.linger())
    held, stop = asyncio.create_task(gate.hold()), asyncio.create_task(gate.linger())
    assert not await finishes(stop)
    change(gate, leader="b")
    assert await finishes(held)
    assert await finishes(stop)
