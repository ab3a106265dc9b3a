"""The clients and tools work on Windows, and a node explains where it can run.

The clients run without the POSIX modules. To use a Windows build of Python instead, in which this package is installed,
set ``WINDOWS_PYTHON="wine python.exe"``.
"""

import json
import os
import shlex
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from pyraft_lite import Replicated, query
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.support.programs import TIMEOUT

ROOT = Path(__file__).parents[1]
PYTHON = shlex.split(os.environ.get("WINDOWS_PYTHON", "")) or [sys.executable]
ADVICE = "on Windows: use WSL or a Linux container"

CLIENTS = """
import asyncio, sys
from examples.classes.counter import Counter

address, down = sys.argv[1:]
with Counter.connect(address, timeout=60) as counter:
    assert [counter.add() for _ in range(30)][-1] == 30  # Enough calls for a direct connection.

async def main():
    async with Counter.connect(f"{down},{address}", timeout=60) as counter:
        await asyncio.gather(*(counter.add() for _ in range(10)))
        assert await counter.read() == 40

asyncio.run(main())
"""

IN_MEMORY = """
from examples.classes.counter import Counter
from pyraft_lite.testing import check_replay

check_replay(Counter, "backup")
with Counter.in_memory(replay="data") as counter:
    assert counter.read() == 40
memory = Counter.in_memory(replay="backup")
with memory as counter:
    for _ in range(2):  # The second time, it replaces the file.
        counter.add()
        memory.save("saved")
with Counter.in_memory(restore="saved") as counter:
    assert counter.read() == 42
"""

NODES = """
import pkgutil
from pathlib import Path
import grpc_lite, pyraft_lite, raftexample
from examples.classes.counter import Counter
from pyraft_lite import Config, Node, NodeOptions, storage, testing

for package in (grpc_lite, pyraft_lite, raftexample):
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        __import__(found.name)

data, address = Path("data"), "127.0.0.1:1"
for start in (
    lambda: Counter.node(address, data=data, bootstrap=True).open(),
    lambda: Node(NodeOptions(raft=Config(local_id="a", local_address=address), directory=data, listen=address), None),
    lambda: storage.JournaledStore(data, "a"),
    lambda: testing.LocalCluster(Counter, data),
    lambda: testing.simulate(Counter, lambda counter, _: counter.add(), seed=0),
    lambda: testing.check_determinism(Counter, lambda counter, _: counter.add()),
):
    try:
        start()
    except RuntimeError as error:
        print(error)
"""


@dataclass
class Echo(Replicated):
    @query
    def echo(self, text: str) -> str:
        return text


@pytest.fixture
def run(tmp_path):
    """Returns a function that runs a module in ``tmp_path`` as on Windows, and returns its output."""

    def run(*arguments: str, code: int = 0) -> str:
        command = [*PYTHON, "-m", "tests.support.windows", *arguments]
        variables = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONIOENCODING": "cp1252"}
        done = subprocess.run(
            command, cwd=tmp_path, env=variables, input="", capture_output=True, encoding="cp1252", timeout=TIMEOUT
        )
        assert done.returncode == code, done.stderr
        assert "Traceback" not in done.stderr
        return done.stderr if code else done.stdout

    return run


def test_clients_backups_and_replays_work_with_a_secret(run, tmp_path, monkeypatch):
    (tmp_path / "clients.py").write_text(CLIENTS)
    (tmp_path / "in_memory.py").write_text(IN_MEMORY)
    run("pyraft_lite", "raft.secret", "secret")
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "raft.secret"))
    address, down = (f"127.0.0.1:{port}" for port in free_ports(2))
    with Counter.node(address, data=tmp_path / "data", bootstrap=True, timeout=TIMEOUT):
        run("clients", address, down)
        run("pyraft_lite", address, "backup", "--history", "backup")
    run("in_memory")
    assert "is intact" in run("pyraft_lite", "backup", "check")
    assert ADVICE in run("pyraft_lite", "data", "check", code=1)


def test_raftadmin_passes_values_unchanged_and_prints_valid_json(run, tmp_path):
    address, text = f"127.0.0.1:{free_ports(1)[0]}", "$PYTHONPATH é 🎭"
    with Echo.node(address, data=tmp_path / "data", bootstrap=True, timeout=TIMEOUT) as node:
        node.echo("")
        assert json.loads(run("pyraft_lite", address, "call", "echo", f"text={text}")) == text
        assert address in run("pyraft_lite", address, "status")


def test_hammer_writes_its_report(run, tmp_path):
    with LocalCluster(ROOT / "cmd/raft_example.py", tmp_path / "data", size=1) as cluster:
        run("raftexample.hammer", "--target", cluster.addresses, "--duration", "0.2s", "--report", "report.html")
    assert "words in" in (tmp_path / "report.html").read_text("utf-8")


def test_every_module_loads_and_a_node_names_wsl_before_it_creates_files(run, tmp_path):
    (tmp_path / "nodes.py").write_text(NODES)
    assert run("nodes").count(ADVICE) == 6
    assert ADVICE in run("examples.classes.counter", "127.0.0.1:1", "--data", "data", code=1)
    assert ADVICE in run("raftexample.raft_example", "--raft_id", "a", "--address", "127.0.0.1:1", code=1)
    assert not (tmp_path / "data").exists()
