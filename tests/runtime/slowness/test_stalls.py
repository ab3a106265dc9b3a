"""A stall of the event loop is logged with its likely cause, and explains a step-down."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter

import pytest

from grpc_lite import system
from pyraft_lite import State
from pyraft_lite.runtime.slowness import stalls
from pyraft_lite.runtime.slowness.stalls import BLOCKED, COLLECTION, GIL, NO_CPU, CpuTimes, likely_cause
from tests.e2e import harness
from tests.sqlite.nodes import Cluster
from tests.support.timing import WAIT_TIMEOUT, until

PROGRAM = """
import asyncio, ctypes, gc, os, signal, sys, time
from pyraft_lite import run_process
from pyraft_lite.program.logs import configure
from pyraft_lite.runtime.slowness import stalls

class Garbage:
    def __del__(self): time.sleep(1.5)

async def block():
    time.sleep(1.5)

async def collect():
    garbage = Garbage()
    garbage.cycle, garbage = garbage, None
    gc.collect()

async def hold_gil():
    await asyncio.to_thread(ctypes.PyDLL(None).usleep, 1_500_000)

async def stop():
    os.kill(os.getpid(), signal.SIGSTOP)

async def main():
    stalls.STALL = 1.2  # A busy machine must not add one.
    watched = stalls.Stalls()
    watching = asyncio.create_task(watched.watch())
    await asyncio.sleep(0.15)
    await globals()[sys.argv[1]]()
    stall = watched.within(1)
    await asyncio.sleep(0.15)
    assert (watched.counts[stall.cause], watched.seconds) == (1, stall.seconds)

configure("info", "json", sys.stdout)
run_process(main())
"""


@pytest.mark.parametrize(
    ("work", "cause"), [("block", BLOCKED), ("collect", COLLECTION), ("hold_gil", GIL), ("stop", NO_CPU)]
)
def test_a_stall_is_logged_once_with_its_cause(work, cause):
    with subprocess.Popen([sys.executable, "-c", PROGRAM, work], stdout=subprocess.PIPE) as process:
        if work == "stop":
            os.waitpid(process.pid, os.WUNTRACED)
            time.sleep(1.5)
            process.send_signal(signal.SIGCONT)
        line = json.loads(process.communicate(timeout=WAIT_TIMEOUT)[0])
    assert (process.returncode, line["@message"], line["cause"]) == (0, "the event loop stalled", cause)
    assert line["seconds"] >= 1.3
    assert (" > block at <string>:" in line.get("stack", "")) == (cause == BLOCKED)


@pytest.mark.parametrize(
    ("used", "stacks", "cause"),
    [
        (CpuTimes(process=1, loop=1), "", BLOCKED),
        (CpuTimes(), "abcdefgh", BLOCKED),
        (CpuTimes(process=1), "aaaaaaaa", BLOCKED),
        (CpuTimes(process=1), "abcdefgh", GIL),
        (CpuTimes(process=0.1, loop=0.1), "a", NO_CPU),
    ],
)
def test_the_cause_explains_most_of_a_stall(used, stacks, cause):
    assert likely_cause(1, 0.1, used, Counter(stacks)) == cause


async def test_a_lasting_stall_is_logged_before_its_end(monkeypatch, caplog):
    def block():
        deadline = time.monotonic() + WAIT_TIMEOUT
        while not caplog.records and time.monotonic() < deadline:
            time.sleep(0.01)

    monkeypatch.setattr(stalls, "STUCK", 0.2)
    watching = asyncio.create_task(stalls.Stalls().watch())
    await asyncio.sleep(0)
    block()
    watching.cancel()
    assert "the event loop is still blocked" in caplog.text
    assert "block at test_stalls.py" in caplog.text


def test_a_stalled_leader_does_not_blame_the_network(tmp_path):
    with harness.Cluster(tmp_path) as cluster:
        cluster.form()
        leader = cluster.nodes[cluster.leader()]
        others, before = cluster.nodes.keys() - {leader.name}, len(leader.log.read_text())
        leader.process.send_signal(signal.SIGSTOP)
        time.sleep(2 * stalls.STALL)
        cluster.wait_for(lambda: State.LEADER in map(cluster.state, others), "there is a new leader")
        leader.process.send_signal(signal.SIGCONT)
        cluster.wait_for(lambda: "this node stalled, stepping down" in leader.log.read_text(), "it says why")
        assert "failed to contact quorum" not in leader.log.read_text()[before:]


async def test_a_transfer_after_a_stall_is_not_blamed_on_it(tmp_path, caplog):
    cluster = Cluster(tmp_path)
    cluster.timeout = WAIT_TIMEOUT
    await cluster.form("ab")
    raft = cluster.nodes["a"].raft
    raft.internal.loop_stalls._last = stalls.Stall(system.boot_time(), WAIT_TIMEOUT, NO_CPU)
    await raft.leadership_transfer()
    for name in "ba":
        await cluster.stop(name)
    assert "this node stalled" not in caplog.text


async def test_a_stall_that_the_leader_has_survived_does_not_hide_a_lost_quorum(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(stalls, "STALL", WAIT_TIMEOUT)
    cluster = Cluster(tmp_path)
    await cluster.form("ab")
    await cluster.stop("b")
    cluster.nodes["a"].raft.internal.loop_stalls._last = stalls.Stall(system.boot_time(), cluster.timeout, NO_CPU)
    await until(lambda: "stepping down" in caplog.text)
    await cluster.stop("a")
    assert "failed to contact quorum" in caplog.text


@pytest.mark.parametrize(
    ("seconds", "age", "are_prevalent"),
    [([2.5] * 8, 0, True), ([2.5] * 8, 20, False), ([1] * 8, 0, False), ([25], 0, False)],
    ids=["mostly", "a while ago", "sometimes", "suspended once"],
)
def test_only_frequent_stalls_that_take_most_of_the_time_are_prevalent(seconds, age, are_prevalent):
    watched, ended = stalls.Stalls(), system.boot_time() - age - sum(seconds)
    for each in seconds:
        ended += each
        watched._recent.append(stalls.Stall(ended, each, BLOCKED))
    assert watched.are_prevalent == are_prevalent
