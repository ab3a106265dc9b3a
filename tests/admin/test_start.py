"""The installed ``raftadmin`` imports lazily, while most tests run it in a process that has imported everything."""

import shlex
import subprocess
import sys

import pytest

from pyraft_lite.admin.raftadmin import MODULES
from pyraft_lite.testing import LocalCluster
from tests.compat.frozen import assemble
from tests.e2e.kv_store import SCRIPT
from tests.support.programs import TIMEOUT

HISTORY = assemble() / "v0_18_0/shop_history.backup"
CLASS_COMMANDS = {name for name, module in MODULES.items() if module.startswith("objects.")}


def raftadmin(*arguments, options=()):
    command = [sys.executable, *options, "-m", "pyraft_lite.admin.start", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    return done.stdout + done.stderr


def assert_prints(target, command, expected):
    output = raftadmin(*shlex.split(f"{target} {command}"))
    assert expected in output
    assert "Traceback" not in output


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with LocalCluster(SCRIPT, tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster.addresses


def test_a_simple_command_loads_no_protocol_and_no_storage(nodes):
    output = raftadmin(nodes, "state", options=["-X", "importtime"])
    imported = {line.rpartition("|")[2].strip() for line in output.splitlines()}
    assert "Response:" in output
    assert "grpc_lite.client.connection" in imported
    assert not imported & {"pyraft_lite.core.raw_node", "msgspec", "lmdb", "google.protobuf.json_format"}


def test_each_kind_of_command_works(nodes, tmp_path):
    cases = [
        (nodes, "state --output json", '"state"'),
        (f"--leader {nodes}", "remove_server nobody 0", "nobody"),
        (nodes, "status", "Leader"),
        (nodes, "verify", "verified"),
        (nodes, "sql 'SELECT 1'", "SqliteFSM"),
        (nodes, f"backup {tmp_path}/backup", "holds the state"),
        (f"{tmp_path}/backup", "check", "is intact"),
        (f"{tmp_path}/backup", f"extract {tmp_path}/state", ""),
        (HISTORY, f"replay {tmp_path}/shop.db", "reproduces the node's state"),
        (tmp_path / "new", "secret", ""),
    ]
    assert {command.split()[0] for _, command, _ in cases} >= MODULES.keys() - CLASS_COMMANDS
    for target, command, expected in cases:
        assert_prints(target, command, expected)
    assert {each.name for each in tmp_path.iterdir()} == {"backup", "state", "shop.db", "new"}
