"""Programs whose tests freeze the time. Each runs in a process of its own, since a freeze affects all threads."""

import subprocess
import sys
from pathlib import Path

import pytest

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports

IMPORTS = """
from pyraft_lite.locks import Locks
import pyraft_lite.objects.embedded, pyraft_lite.objects.memory
"""

PRELUDE = """
import asyncio, sys
from freezegun import freeze_time
from pytest import raises
address, nowhere, data = sys.argv[1:]
freeze = freeze_time("2031-03-04")

def node():
    timeouts = dict.fromkeys(("heartbeat_timeout", "election_timeout", "leader_lease_timeout"), "200ms")
    return Locks.node(address, data=data, peers=[address], timeout=40, **timeouts)
"""

BLOCKING = """
with node() as inside, Locks.connect(address, timeout=40) as outside, Locks.in_memory() as memory:
    for locks in (inside, outside, memory):
        with locks.hold("a"), raises(TimeoutError, match="the lock a"), locks.hold("a", timeout=0.05):
            pass
    assert inside.acquire("b", 0.05)
    with outside.hold("b"):  # The lease expires by the real clock.
        pass
    assert memory.acquire("b", 3600) and not memory.acquire("b")
    clock.tick(3601)
    assert memory.acquire("b")
    with Locks.connect(nowhere, timeout=0.05) as locks, raises(TimeoutError):
        locks.holder("a")
    freeze.stop()
    assert outside.acquire("c")
"""

AWAITED = """
async def hold(connection):
    async with connection as locks, locks.hold("a"):
        with raises(TimeoutError, match="the lock a"):
            async with locks.hold("a", timeout=0.05):
                pass

async def call():
    async with Locks.connect(nowhere, timeout=0.05) as locks:
        with raises(TimeoutError):
            await locks.holder("a")

asyncio.run(call())
asyncio.run(hold(Locks.in_memory()))
with node():
    asyncio.run(hold(Locks.connect(address, timeout=40)))
asyncio.run(hold(node()))
"""


def run(program: str, directory: Path) -> None:
    addresses = (f"127.0.0.1:{port}" for port in free_ports(2))
    command = [sys.executable, "-c", PRELUDE + program, *addresses, directory]
    subprocess.run(command, check=True, timeout=WAIT_TIMEOUT)


@pytest.mark.parametrize("program", [BLOCKING, AWAITED], ids=["blocking", "awaited"])
@pytest.mark.parametrize("is_imported_first", [True, False])
def test_calls_and_timeouts_work_under_a_freeze(program: str, is_imported_first: bool, tmp_path: Path) -> None:
    run((IMPORTS if is_imported_first else "") + "clock = freeze.start()" + IMPORTS + program, tmp_path)


def test_timeouts_fire_if_the_freeze_starts_after_connecting(tmp_path: Path) -> None:
    program = """
async def call():
    async with Locks.connect(nowhere, timeout=0.05) as locks:
        with freeze, raises(TimeoutError):
            await locks.holder("a")
        with raises(TimeoutError):
            await locks.holder("a")

asyncio.run(call())
with node() as locks, locks.hold("a"), freeze:
    assert not locks.acquire("a")
"""
    run(IMPORTS + program, tmp_path)
