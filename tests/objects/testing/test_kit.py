"""The test kit finds the mistakes that applications make, and those of the library."""

import asyncio
from dataclasses import replace
from io import BytesIO
from random import Random
from typing import Any

import msgspec
import pytest

from examples.classes.counter import Counter
from examples.classes.jobs import JobQueue
from pyraft_lite import CommandError
from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import ExactResponse
from pyraft_lite.objects.replica.checks.leadership import Leadership
from pyraft_lite.objects.testing import checks
from pyraft_lite.sim import Violation
from pyraft_lite.sim.faults import Fault, Kind
from pyraft_lite.sim.nodes import simulation
from pyraft_lite.testing import check_determinism, check_linearizability, simulate
from tests.objects.testing.club import Club
from tests.support.sizes import size


@pytest.fixture(autouse=True)
def short_simulations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation, "PROFILE", replace(simulation.PROFILE, duration=size(2.0, 10.0)))


async def join(club: Club, random: Random) -> None:
    name = str(random.randrange(20))
    assert name in await club.join(name)


async def join_and_speak(club: Club, random: Random) -> None:
    await join(club, random)
    await club.choose_speaker()


async def note_time(club: Club, random: Random) -> None:
    await club.note_time()


def test_calls_take_effect_once_and_are_linearizable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation, "PROFILE", replace(simulation.PROFILE, duration=size(7.0, 10.0)))
    totals = []

    async def count(counter: Counter, random: Random) -> None:
        total = await counter.add()
        totals.append(total)
        assert await counter.read() >= total

    with check_linearizability(Counter):
        assert simulate(Counter, count, 1).value == len(totals)
    assert sorted(totals) == list(range(1, len(totals) + 1))
    assert len(totals) > 100


@pytest.mark.filterwarnings("ignore:the command note_time")
def test_a_simulation_finds_commands_that_use_a_clock() -> None:
    with pytest.raises(Violation, match=r"the state of n. differs") as found:
        simulate(Club, note_time, 7)
    note, _ = found.value.__notes__
    assert note.startswith("To reproduce seed 7: pytest 'tests/objects/testing/test_kit.py::test_a_simulation_finds_")


def test_a_simulated_interruption_needs_no_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    crash = Fault(0, 0.5, Kind.BLACKOUT, 0.5, (0, 1, 2), True)
    monkeypatch.setattr(simulation, "draw_faults", lambda _: [crash])
    overrule = Leadership._overrule

    async def overrule_later(*arguments: Any) -> None:  # So that the crash comes first.
        await asyncio.sleep(0.5)
        await overrule(*arguments)

    monkeypatch.setattr(Leadership, "_overrule", overrule_later)

    async def exceed_limit(club: Club, random: Random) -> None:
        with pytest.raises(CommandError, match="interrupted"):
            await club.take_too_long()

    assert simulate(Club, exceed_limit, 1) == Club()


def test_a_restored_state_is_equal() -> None:
    machine, restored = ObjectMachine(Club), ObjectMachine(Club)
    machine.state = Club({str(number) for number in range(100)})
    snapshot = machine.snapshot()
    sink = BytesIO()
    snapshot.persist(sink)
    restored.restore(BytesIO(sink.getvalue()))
    assert restored.snapshot().parts == snapshot.parts


def test_clients_that_fail_or_hang_fail_the_test(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation, "RECOVERY_TIMEOUT", 2.0)

    async def fail(club: Club, random: Random) -> None:
        assert await club.join("Ada") == {"Bob"}

    async def hang(club: Club, random: Random) -> None:
        await asyncio.Event().wait()

    with pytest.raises(AssertionError, match="Bob"):
        simulate(Club, fail, 1)
    with pytest.raises(TimeoutError):
        simulate(Club, hang, 1)


def test_a_command_that_uses_set_order_is_found() -> None:
    with pytest.raises(AssertionError, match=r"outcomes in two processes:\nchoose_speaker\(\): None; state: "):
        check_determinism(Club, join_and_speak)


@pytest.mark.filterwarnings("ignore:the command note_time")
def test_a_command_is_found_though_the_state_changes_at_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "HASH_SEEDS", checks.HASH_SEEDS[:2])  # Any two processes read different times.
    with pytest.raises(AssertionError, match=r"outcomes in two processes:\nnote_time\(\): None; state: "):
        check_determinism(Club, note_time)


async def test_a_lost_command_is_not_linearizable(monkeypatch: pytest.MonkeyPatch) -> None:
    async def return_one(*_: Any) -> ExactResponse:
        return ExactResponse(msgspec.Raw(msgspec.msgpack.encode(1)))

    async def add(times: int) -> None:
        with check_linearizability(Counter):
            for _ in range(times):
                await counter.add()

    monkeypatch.setattr(ObjectClient, "respond", return_one)
    async with Counter.connect("localhost:1") as counter:
        await add(1)
        with pytest.raises(AssertionError, match=r"not linearizable: on 'Counter', after 1 operations.*add\("):
            await add(2)


async def test_commands_that_use_the_log_are_not_checked_for_linearizability() -> None:
    async with JobQueue.connect("localhost:1") as queue:
        with pytest.raises(TypeError, match=r"submit uses self\.log"), check_linearizability(JobQueue):
            await queue.submit("job")
