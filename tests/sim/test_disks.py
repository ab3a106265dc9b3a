"""Clusters with a voter that has lost its disk (R2), and with full disks (R18)."""

from dataclasses import replace
from itertools import permutations
from random import Random

import pytest

from pyraft_lite.core import Settings, State
from pyraft_lite.core.effects import RoleChanged, StoreWrite
from pyraft_lite.core.entry import Entry, EntryType, Position
from pyraft_lite.core.events import Stop
from pyraft_lite.sim import Profile, Simulation
from pyraft_lite.sim.clock import VirtualClock
from pyraft_lite.sim.disk import FAILED_WRITE, Disk
from pyraft_lite.sim.invariants import Step
from tests.support.sizes import size

QUIET = Profile(voters=3, spares=0, settings=Settings(), duration=20, settle=10, transfers=0, changes=0, snapshots=0)


@pytest.mark.parametrize("seed", range(size(1, 5)))
def test_a_wiped_voter_does_not_complete_a_quorum_that_forgets_acknowledged_writes(seed: int) -> None:
    """Only the leader and one follower have the latest writes. The follower loses its disk and the leader is down."""
    simulation = Simulation(seed, QUIET, only=[])
    clock, network = simulation.clock, simulation.network

    def cut_one_off() -> None:
        leader = next(node for node in simulation.nodes if node.core.state is State.LEADER)
        wiped, behind = (node for node in simulation.nodes if node is not leader)
        links = {link for link in permutations(network.nodes, 2) if behind.address in link}
        network.cut.update(links)

        def lose_disk() -> None:
            assert behind.core.log.last_index < simulation.oracle.acknowledged_index
            leader.crash()
            wiped.crash()
            wiped.disk.wipe()
            wiped.start()
            network.cut.subtract(links)

        def bring_back() -> None:
            assert State.LEADER not in (wiped.core.state, behind.core.state)
            leader.start()

        clock.call_later(2, lose_disk)
        clock.call_later(10, bring_back)

    clock.call_at(5, cut_one_off)
    assert simulation.run().acknowledged


@pytest.mark.parametrize("seed", range(size(1, 5)))
def test_writes_go_on_after_the_leaders_disk_is_full(seed: int) -> None:
    """Another node leads at once, and keeps the leadership."""
    leaders: list[str] = []

    def observe(step: Step) -> None:
        leaders.extend(step.node.name for change in step.effects_of(RoleChanged) if change.state is State.LEADER)

    simulation = Simulation(seed, size(replace(QUIET, duration=9, settle=5), QUIET), only=[], observer=observe)
    acknowledged = simulation.oracle.acknowledged

    def fill_disk() -> None:
        leader = next(node for node in simulation.nodes if node.core.state is State.LEADER)
        leader.set_disk_full(True)
        before = len(acknowledged)
        simulation.clock.call_later(2, lambda: written.append(len(acknowledged) - before))

    written: list[int] = []
    simulation.clock.call_at(5, fill_disk)
    simulation.run()
    assert written[0] > 10
    assert len(leaders) == len(set(leaders)) == 2


def test_a_compaction_deletes_no_entry_that_an_earlier_write_replaces() -> None:
    clock = VirtualClock(Random(1))
    disk = Disk(clock, Random(1), lambda _: None)
    disk.commit(StoreWrite(entries=(Entry(1, 1, EntryType.NOOP), Entry(2, 1, EntryType.COMMAND))))
    disk.write(StoreWrite(truncate_from=2, entries=(Entry(2, 2, EntryType.NOOP),)))
    disk.compact(2)
    assert disk.log_start() == Position()
    clock.run_until(1)
    assert disk.log_start() == Position(2, 2)


def test_no_write_follows_a_failed_one() -> None:
    """A paused node learns of the failure only after it has submitted further writes."""
    clock, reports = VirtualClock(Random(1)), []
    disk = Disk(clock, Random(1), reports.append)
    disk.fails = True
    disk.write(StoreWrite(entries=(Entry(1, 1, EntryType.NOOP),)))
    clock.run_until(1)
    assert reports == [Stop(FAILED_WRITE)]
    for index in range(2, 100):
        disk.write(StoreWrite(entries=(Entry(index, 1, EntryType.COMMAND),)))
    disk.crash()
    assert disk.last_index() == 0
    disk.write(StoreWrite(entries=(Entry(1, 1, EntryType.NOOP),)))
    clock.run_until(2)
    assert disk.last_index() == 1


def test_no_compaction_follows_a_failed_write() -> None:
    clock = VirtualClock(Random(1))
    disk = Disk(clock, Random(1), lambda _: None)
    disk.commit(StoreWrite(entries=(Entry(1, 1, EntryType.NOOP),)))
    disk.fails = True
    disk.write(StoreWrite(truncate_from=1, entries=(Entry(1, 2, EntryType.NOOP),)))
    clock.run_until(1)
    disk.compact(1)
    assert disk.log_start() == Position()
