"""A client with more calls than a node accepts lets them wait, in order."""

import asyncio

import msgspec
import pytest

from pyraft_lite.objects.client.calls import MAX_IN_FLIGHT
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.testing import LocalCluster
from tests.objects.machine.test_sessions import Tally, connected
from tests.support.sizes import size

COUNT = size(1500, 3000)
WATCHES = 2


def test_thousands_of_calls_at_once_succeed_without_a_flood(tmp_path):
    async def call(addresses):
        async with Tally.connect(addresses, timeout=60) as tally:
            for method in (tally.add, tally.read):
                calls = [asyncio.create_task(method()) for _ in range(COUNT)]
                await calls[0]
                assert (
                    len(tally.__replicated_client__._own.channel.connection().http2.streams) <= MAX_IN_FLIGHT + WATCHES
                )
                await asyncio.gather(*calls)
            assert await tally.add() == COUNT + 1

    with LocalCluster(Tally, tmp_path, size=1) as cluster:
        asyncio.run(call(cluster.addresses))


class BusyLeader:
    """A channel to a leader that answers no call in time."""

    replay = ""

    def __init__(self):
        self.sent = 0

    def connection(self): ...

    async def attempt(self, path, data, timeout, metadata):
        self.sent += len(msgspec.msgpack.decode(data)[1])
        await asyncio.sleep(timeout)
        raise TimeoutError


@pytest.mark.virtual_time
async def test_a_call_that_waits_until_its_timeout_is_not_sent():
    tally = await connected(ObjectMachine(Tally))
    tally.__replicated_client__._own.channel = leader = BusyLeader()
    tally.__replicated_client__._state.timeout = 0.2
    calls = [asyncio.create_task(tally.read()) for _ in range(MAX_IN_FLIGHT)]
    await asyncio.sleep(0)
    tally.__replicated_client__._state.timeout = 0.1
    with pytest.raises(TimeoutError, match="add was not sent: there is no leader, or too many calls are in flight"):
        await tally.add()
    assert leader.sent == MAX_IN_FLIGHT
    await asyncio.gather(*calls, return_exceptions=True)
