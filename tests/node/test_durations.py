"""Every duration of the public API may be a ``timedelta``."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest

from pyraft_lite import Config, Load, Settings
from pyraft_lite.sqlite import CommandFailedError, SqliteFSM
from pyraft_lite.testing import Profile
from tests.node.test_service_status import leading, options_for
from tests.support.sim.replicas import Memory


@pytest.mark.parametrize(
    ("create", "names"),
    [
        (Settings, ["heartbeat_timeout", "election_timeout", "leader_lease_timeout", "commit_timeout"]),
        (partial(Config, local_id="a", local_address="localhost:1"), ["snapshot_interval"]),
        (partial(Profile, 3, 0, Settings()), ["duration", "settle", "delay", "fault_lasts", "latency"]),
    ],
)
def test_settings_store_seconds(create, names):
    assert create(**dict.fromkeys(names, timedelta(milliseconds=1500))) == create(**dict.fromkeys(names, 1.5))


def test_the_options_of_a_node_store_seconds(tmp_path):
    options, names = options_for(tmp_path), ["history", "max_command_time", "slow_call_time", "stop_grace"]
    converted = replace(options, **dict.fromkeys(names, timedelta(milliseconds=1500)))
    assert [getattr(converted, name) for name in names] == [1.5] * len(names)


async def test_a_store_on_sqlite_keeps_its_limits(tmp_path):
    class Store(SqliteFSM):
        compare_interval = timedelta(minutes=1)
        max_transaction_time = timedelta(milliseconds=100)

    def spin(db):
        while True:
            pass

    async with leading(options_for(tmp_path), store := Store()):
        with pytest.raises(CommandFailedError, match=r"more than 0\.1 s of CPU time"):
            await store.transaction(spin)


async def test_replicas_are_compared_at_a_positive_interval(tmp_path):
    async with leading(options_for(tmp_path), Memory()) as (node, _):
        with pytest.raises(ValueError, match="a positive number of seconds, a timedelta or None"):
            node.compare_replicas(lambda view: [], interval=timedelta(0))
        node.compare_replicas(lambda view: [], interval=timedelta(minutes=1))
        assert node.raft.guard.findings() is not None


async def test_a_load_test_lasts_for_its_duration():
    load = Load(lambda _: asyncio.sleep(0), rate=50, duration=timedelta(seconds=0.2), timeout=timedelta(minutes=1))
    result = await load.run()
    assert result.acknowledged == result.responses.between(timedelta(0), timedelta(hours=1)).count == 10
