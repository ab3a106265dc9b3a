"""The server ``grpcio`` starts waiting calls together."""

import asyncio
from itertools import groupby

import pytest

from grpc_lite.server import gathering
from grpc_lite.server.admission import CallLimit
from grpc_lite.server.gathering import GatheringPacer
from tests.support.timing import TURN

pytestmark = pytest.mark.virtual_time


class Calls:
    """Arrive as in grpc.aio: each is accepted before the previous one has been read."""

    def __init__(self, most=512):
        self.pacer, self.limit = GatheringPacer(), CallLimit("calls", most)
        self.starts, self.waits = [], []

    async def run(self, number):
        loop = asyncio.get_running_loop()
        assert not self.limit.is_reached
        self.limit.in_flight += 1
        began = loop.time()
        if self.pacer.should_gather(number, self.limit) or self.pacer.must_wait():
            await self.pacer.wait()
        self.starts.append(loop.time())
        self.waits.append(loop.time() - began)
        self.limit.in_flight -= 1

    async def flood(self, count):
        """Returns the sizes of the groups."""
        self.starts.clear()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(count):
                number = self.pacer.accept()
                for _ in range(3):
                    await asyncio.sleep(0)
                tasks.create_task(self.run(number))
        return [len([*group]) for _, group in groupby(self.starts)]


async def test_a_lone_call_does_not_wait():
    calls = Calls()
    await calls.run(calls.pacer.accept())
    assert calls.waits == [0]


async def test_a_call_does_not_wait_for_a_missing_request():
    calls = Calls()
    number, _ = calls.pacer.accept(), calls.pacer.accept()
    await calls.run(number)
    assert calls.waits[0] < 10 * TURN


async def test_groups_double_and_start_small_again_after_a_stall():
    calls = Calls()
    for _ in range(2):
        assert await calls.flood(60) == [4, 8, 16, 32]
        asyncio.get_running_loop().clock.now += 2 * gathering.RESTART_AFTER


async def test_an_endless_flood_does_not_hold_calls_for_long(monkeypatch):
    assert max(await Calls().flood(1000)) == gathering.LARGEST_GROUP
    monkeypatch.setattr(gathering, "MAX_HOLD", 50 * TURN)
    calls = Calls()
    await calls.flood(1000)
    assert max(calls.waits) < gathering.MAX_HOLD + 10 * TURN


@pytest.mark.parametrize(("most", "largest"), [(1, 1), (16, 1), (gathering.SPARE_CALLS + 10, 11)])
async def test_held_calls_leave_room_below_the_limit(most, largest):
    assert max(await Calls(most).flood(200)) == largest
