"""A node chooses the collector's thresholds by its state and its heap, unless the application has its own."""

import subprocess
import sys

import pytest

from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports

PROGRAM = """
import asyncio, gc, sys
from pyraft_lite import Config, Node, NodeOptions, run_process
from pyraft_lite.program import collector
from pyraft_lite.sqlite import SqliteFSM
from raftexample.application import WordTracker

kind, address, directory, at_import, *steps = sys.argv[1:]
collector.CHECK_INTERVAL, collector.RECOUNT_SHARE = 0.001, 1
exec(at_import)

async def main():
    options = NodeOptions(raft=Config(local_id="a", local_address=address), directory=directory, listen=address)
    async with Node(options, eval(kind)()) as node:
        running = asyncio.create_task(node.run())
        await node.is_serving.wait()
        for step in steps:
            exec(step, globals())
            for _ in range(3):  # Timers fire in order, so the node has checked by then.
                await asyncio.sleep(0.03)
            print(gc.get_threshold()[0])
        node.stop()
        await running

run_process(main())
"""
CACHE = "cache = [object() for _ in range(2_500_000)]"
LISTS = CACHE.replace("object()", "[]")


@pytest.mark.parametrize(
    ("kind", "at_import", "steps", "expected"),
    [
        ("WordTracker", "", [""], [50_000]),
        ("SqliteFSM", "", ["", CACHE, "del cache"], [20_000, 50_000, 20_000]),
        ("SqliteFSM", CACHE, ["", "del cache", CACHE], [20_000, 20_000, 50_000]),
        ("SqliteFSM", f"gc.disable(); {LISTS}", ["", LISTS], [20_000, 50_000]),
        ("SqliteFSM", "gc.set_threshold(50_000, 10, 100)", [""], [50_000]),
        ("SqliteFSM", "", ["gc.set_threshold(700, 10, 10)", CACHE], [700, 700]),
        ("WordTracker", "gc.set_threshold(1234)", [""], [1234]),
    ],
    ids=["memory", "growing cache", "reloaded cache", "replaced cache", "own at import", "own later", "own in memory"],
)
def test_thresholds(tmp_path, kind, at_import, steps, expected):
    command = [sys.executable, "-c", PROGRAM, kind, f"127.0.0.1:{free_ports(1)[0]}", tmp_path, at_import, *steps]
    output = subprocess.check_output(command, text=True, timeout=WAIT_TIMEOUT)
    assert [int(each) for each in output.split()] == expected


def test_a_heap_of_unknown_size_counts_as_large(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    test_thresholds(tmp_path, "SqliteFSM", "", [""], [50_000])
