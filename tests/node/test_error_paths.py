"""A node's error paths work while it has no free file descriptor. Each test needs a new interpreter."""

import subprocess
import sys

import pytest

from pyraft_lite.testing.processes import free_ports
from tests.support.programs import TIMEOUT

NODE = """
import asyncio, logging, os, resource, sys, time
from contextlib import suppress
from pathlib import Path

from pyraft_lite import Config, Node, NodeOptions
from pyraft_lite.sqlite import SqliteFSM

class Store(SqliteFSM):
    max_transaction_time = 0.1

def burn(db):
    end = time.thread_time() + 0.5
    while time.thread_time() < end:
        pass
    return "finished"

async def main():
    config = Config(local_id="a", local_address=sys.argv[2])
    options = NodeOptions(raft=config, directory=Path(sys.argv[1]), listen=sys.argv[2], bootstrap=True)
    async with Node(options, store := Store()) as node:
        running = asyncio.create_task(node.run())
        while not node.raft.leader.id:
            await asyncio.sleep(0.01)
        await store.transaction(lambda db: None)
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limit[1]))
        await provoke(store)
        resource.setrlimit(resource.RLIMIT_NOFILE, limit)
        print(await store.transaction(lambda db: "it still serves"))
        node.stop()
        await running
"""

ERRORS = """
import linecache

async def provoke(store):
    for source in ("1 / 0", "os.getcdw", "'Zürich' + 1", "os.gëtcwd", "whille True: pass"):
        linecache.cache["shop.py"] = len(source), None, [source + "\\n"], "shop.py"
        try:
            exec(compile(source, "shop.py", "exec"))
        except Exception:
            logging.exception("the method has failed")
"""

SLOW_TRANSACTION = """
async def provoke(store):
    try:
        print(await store.transaction(burn))
    except Exception:
        print("interrupted")
"""

WITHOUT_LIBFFI = """
import sys

class Broken:
    def find_spec(name, *_):
        return ModuleSpec(name, Broken) if name == "_ctypes" else None

    def create_module(_):
        raise ImportError("libffi.so.8: cannot open shared object file")

    exec_module = None

from importlib.machinery import ModuleSpec
sys.meta_path.insert(0, Broken)
"""


def run(script, directory):
    command = [sys.executable, "-c", f"{script}\nasyncio.run(main())", directory, f"127.0.0.1:{free_ports(1)[0]}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert result.returncode == 0, result.stderr
    assert "Logging error" not in result.stderr
    return result


def test_errors_are_logged_without_a_free_descriptor(tmp_path):
    log = run(NODE + ERRORS, tmp_path).stderr
    assert (log.count("the method has failed"), log.count("Traceback")) == (5, 5)
    assert "Did you mean" in log


@pytest.mark.parametrize(("python", "outcome"), [("", "interrupted"), (WITHOUT_LIBFFI, "finished")], ids=["", "libffi"])
def test_a_slow_transaction_does_not_hang_later_ones(tmp_path, python, outcome):
    assert run(python + NODE + SLOW_TRANSACTION, tmp_path).stdout.splitlines() == [outcome, "it still serves"]
