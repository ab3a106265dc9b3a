"""Calls that recurse, loop or fail, and the values of ``self.log``."""

import ctypes
import logging
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import reduce
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import patch
from uuid import RFC_4122, UUID

import pytest

from pyraft_lite import CallInterrupted, CommandError, Replicated, command, query
from pyraft_lite.objects import base
from pyraft_lite.objects.codec.calls.arguments import NO_ARGUMENTS
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Member, decode_response
from pyraft_lite.runtime.threads import watchdog
from pyraft_lite.runtime.threads.watchdog import Watchdog
from pyraft_lite.testing.processes import free_ports
from tests.objects.machine.logs import Log


def spin(_=None):
    while True:
        pass


@dataclass
class Tree(Replicated):
    parents: dict[str, str] = field(default_factory=dict)

    def _descend(self):
        self._descend()

    @command
    def recurse(self, in_native_code: bool = False) -> None:
        if in_native_code:
            repr(reduce(lambda inner, _: [inner], range(200_000), []))
        self._descend()

    @command
    def loop(self, swallows: int = 0) -> None:
        for _ in range(swallows):
            with suppress(BaseException):
                spin()
        if not swallows:
            spin()

    @command
    def work_until_overdue(self) -> str:
        """Finishes once the watchdog has twice had the chance to interrupt it."""
        with patch.object(Watchdog, "_cpu_time", side_effect=count(0, 1000)) as looks:
            while looks.call_count < 4:
                time.sleep(0.001)
        return "finished"

    @command
    def find(self, name: str) -> str:
        if not name:
            raise ValueError("no name")
        return self.parents[name]

    @command
    def exhaust(self) -> None:
        raise MemoryError

    @query
    def search(self) -> None:
        spin()


@dataclass
class Stuck(Replicated):
    @command(every=1, when=spin)
    def expire(self) -> None: ...


def node(directory, address, **flags):
    timeouts = dict.fromkeys(("heartbeat_timeout", "election_timeout", "leader_lease_timeout"), "200ms")
    return Tree.node(address, data=directory, peers=[address], timeout=40, **timeouts, **flags)


def test_a_recursion_error_is_small_and_the_same_wherever_it_happens():
    log = Log(ObjectMachine(Tree))
    outcomes = {log.call(number, "recurse", bool(number % 2)) for number in range(1, 3)}
    assert outcomes == {("RecursionError", "maximum recursion depth exceeded")}
    with Tree.in_memory() as tree, pytest.raises(RecursionError) as raised:
        tree.recurse()
    assert len(str(raised.value.__cause__)) < 10_000


def test_a_memory_error_stops_the_node():
    with pytest.raises(MemoryError):
        Log(ObjectMachine(Tree)).call(1, "exhaust")


@pytest.mark.parametrize("swallows", [0, 3])
async def test_a_looping_command_is_interrupted_and_reported(swallows):
    log, interrupted = Log(ObjectMachine(Tree)), []
    log.machine.host.on_interrupt = lambda *place: interrupted.append(place)
    async with log.machine.runner.watching(0.02):
        name, text = log.call(1, "loop", swallows)
    assert name == "CommandError"
    assert "--max_command_time allows; a part of it may have taken effect" in text
    assert interrupted == [(2, "loop")]


@pytest.mark.parametrize(
    ("replays_to", "member", "is_interrupted"),
    [(0, ClusterVersion.EXACT_CALLS, True), (9, ClusterVersion.EXACT_CALLS, False), (0, ClusterVersion.TIMERS, False)],
)
async def test_a_command_before_version_4_finishes_if_it_may_have_been_acknowledged(replays_to, member, is_interrupted):
    log = Log(ObjectMachine(Tree, ClusterVersion.FIRST))
    log.machine.host.replays_to, log.machine.members["a"] = replays_to, Member("a", member, {})
    async with log.machine.runner.watching(0.02):
        outcome = log.call(1, "work_until_overdue")
    assert outcome[0] == "CommandError" if is_interrupted else outcome == "finished"


async def test_looping_queries_and_conditions_are_interrupted_but_not_reported(caplog):
    tree, stuck = ObjectMachine(Tree), ObjectMachine(Stuck)
    tree.host.on_interrupt = stuck.host.on_interrupt = lambda *place: pytest.fail(f"reported {place}")
    async with tree.runner.watching(0.02), stuck.runner.watching(0.02):
        assert decode_response(tree.query(tree.methods["search"], NO_ARGUMENTS)).error == "CommandError"
        assert stuck.due(10) == stuck.due(20) == []
    assert caplog.text.count("the condition of the timed command expire raised CallInterrupted") == 1


async def test_a_timed_command_that_loops_is_suspended():
    @dataclass
    class Sweeper(Replicated):
        @command(every=1)
        def sweep(self) -> None:
            raise CallInterrupted

    machine = ObjectMachine(Sweeper)
    async with machine.runner.watching(60):
        (due,) = machine.due(10)
        machine.run_command(due, 1, 10)
        assert machine.due(20) == []


def test_a_waiting_call_is_logged_with_its_stack_and_not_interrupted(caplog, monkeypatch):
    def wait_for_line(_):
        while "in wait_for_line" not in caplog.text:
            time.sleep(0.05)
        return "done"

    monkeypatch.setattr(watchdog, "SLOW_CALL", 0.4)
    dog = Watchdog()
    with dog.watching(0.2):
        assert dog.run("wait", wait_for_line, None, {}) == "done"


def test_an_interruption_never_lands_outside_its_call(monkeypatch):
    """Calls finish at random moments, while a different thread interrupts each of them as often as it can."""
    dog, random, stop = Watchdog(), Random(1), threading.Event()

    def delayed(thread):  # Lets the call finish between the watchdog's decision and the exception.
        for _ in range(random.randrange(4)):
            time.sleep(0)
        return ctypes.c_ulong(thread)

    monkeypatch.setattr(watchdog, "ctypes", SimpleNamespace(**vars(ctypes) | {"c_ulong": delayed}))

    def interrupt():
        while not stop.is_set():
            if call := dog._call:
                time.sleep(0)
                dog._interrupt(call)
            time.sleep(0)

    def work(steps):
        for _ in range(steps):
            time.sleep(0)

    thread, outcomes = threading.Thread(target=interrupt), []
    thread.start()
    try:
        while outcomes.count("interrupted") < 300:
            try:
                outcomes.append(dog.run("work", work, random.randrange(3), {}))
            except CallInterrupted:
                outcomes.append("interrupted")
            work(2)  # An exception here fails the test.
    finally:
        stop.set()
        thread.join()
    assert None in outcomes


def test_a_node_survives_a_loop_and_logs_bugs_only_for_its_own_callers(tmp_path, caplog):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with node(tmp_path, address, max_command_time="50ms") as tree:
        with pytest.raises(ValueError, match="no name"):
            tree.find("")
        assert "the command find raised" not in caplog.text
        with pytest.raises(KeyError):
            tree.find("oak")
        assert "return self.parents[name]" in caplog.text
        with pytest.raises(CommandError, match="--max_command_time"):
            tree.search()
    assert "watchdog" not in [each.name for each in threading.enumerate()]
    caplog.clear()
    with node(tmp_path, address) as tree, pytest.raises(ValueError, match="no name"):
        tree.find("")
    assert "the command find raised" not in caplog.text  # The replay has no caller.


def test_a_command_of_a_different_leader_logs_no_traceback(caplog):
    log = Log(ObjectMachine(Tree))
    log.machine.host.is_proposer = lambda term: term == 2
    assert log.call(1, "find", "oak") == ("KeyError", "oak")
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("limit", ["0s", "-1s", 0])
def test_a_limit_that_is_not_positive_is_rejected(limit, tmp_path):
    connection = node(tmp_path, f"127.0.0.1:{free_ports(1)[0]}", max_command_time=limit)
    with pytest.raises(ValueError, match=r"max_command_time.*not positive"), connection:
        pass


def test_uuids_are_distinct_stable_and_leave_the_random_numbers_alone():
    logs = [base.Log(index, moment) for index in range(20) for moment in (1.5, 1.500001)]
    uuids = {log.uuid() for log in logs for _ in range(20)}
    assert len(uuids) == 20 * len(logs)
    assert {(each.version, each.variant) for each in uuids} == {(4, RFC_4122)}
    assert [log.random() for log in logs] == [Random(log.index).random() for log in logs]
    assert base.Log(7, 1.5).uuid() == UUID(
        "3d39b8ff-2755-4857-8b12-40f94b265dc3"
    )  # Logs are replayed by later releases.


def test_now_is_the_time_of_the_log_in_utc():
    assert base.Log(1, 86400.5).now == datetime(1970, 1, 2, 0, 0, 0, 500_000, UTC)
