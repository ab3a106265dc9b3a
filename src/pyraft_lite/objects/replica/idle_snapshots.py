"""Takes a snapshot of a small state when commands pause, so that a node that is killed has none to replay (G16).

It waits for a round of state checks after the last command. The round shows that the state equals the leader's, and
its cost measures the state, including nested containers and long strings.
"""

import asyncio
import logging

from grpc_lite import system
from pyraft_lite.objects.codec.state.digests import BUDGET
from pyraft_lite.objects.replica.checks.comparison import Comparison
from pyraft_lite.runtime import Raft

QUIET = 0.25
"""Least seconds without a command."""

MIN_INTERVAL = 10.0
"""Least seconds between two idle snapshots."""

INTERVAL_FACTOR = 1000
"""The interval is also at least so many times as long as the last snapshot has held commands."""

MAX_FREEZE = 0.01
"""The estimated seconds for which the snapshot of a small state holds commands."""

logger = logging.getLogger("node")


async def snapshot_when_idle(raft: Raft, comparison: Comparison) -> None:
    """Runs until the node stops."""
    machine = comparison.machine
    stored = machine.host.replays_to  # A replay alone causes none, since it may have changed what no digest covers.
    interval = MIN_INTERVAL
    while True:
        last_command = comparison.last_command
        await asyncio.sleep(QUIET)
        is_idle = last_command == comparison.last_command and not machine.busy()
        is_resting = system.monotonic() < comparison.rests_until  # After a slow check, which _take would repeat.
        if is_resting or not (is_idle and last_command > stored and _is_small_and_equal(comparison)):
            continue
        try:
            if await _take(raft, comparison):
                stored = last_command
                interval = MIN_INTERVAL
        except Exception as error:  # Nothing depends on this snapshot. The next regular one reports a lasting cause.
            logger.debug("could not take an idle snapshot: %s", error)
            interval *= 2
        await asyncio.sleep(max(interval, INTERVAL_FACTOR * raft.freeze_time))


async def _take(raft: Raft, comparison: Comparison) -> bool:
    """Returns whether it has stored a snapshot."""
    machine = comparison.machine
    if machine.snapshot_time > MAX_FREEZE:  # Unlike a round, this estimate counts the idempotency keys.
        return False
    if await machine.state_thread.run(any, comparison.look_again()):  # A query or a thread has changed the state.
        return False
    return await raft.internal.idle_snapshot(lambda: _is_small_and_equal(comparison))


def _is_small_and_equal(comparison: Comparison) -> bool:
    """Returns whether a cheap round of checks has found all fields equal since the last command."""
    walk = comparison.finished
    if walk is None or walk.incomplete or comparison.difference is not None:
        return False
    return comparison.last_command < walk.index and sum(walk.round.costs.values()) <= BUDGET
