"""``-`` never becomes a file name, and an unwritable stdout gives one line."""

import os
import subprocess

import pytest

from pyraft_lite.testing import LocalCluster
from tests.compat.frozen import assemble
from tests.e2e.kv_store import SCRIPT
from tests.support.example_cluster import program
from tests.support.platforms import needs_linux
from tests.support.programs import TIMEOUT

HISTORY = str(assemble() / "v0_18_0/shop_history.backup")


def write_to_full_disk(*command, is_buffered=True):
    environment = os.environ | {"PYTHONUNBUFFERED": "" if is_buffered else "1"}
    with open("/dev/full", "w") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, env=environment, timeout=TIMEOUT)
    return done.returncode, done.stderr


def assert_reports_a_full_disk(cluster, command):
    code, errors = write_to_full_disk(*program("raftadmin"), cluster.addresses, *command.split())
    assert (code, errors.splitlines()[-1]) == (1, "cannot write to stdout: No space left on device"), command
    assert "Traceback" not in errors


def assert_rejects_the_dash(command, directory):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 2
    assert (done.stdout, [*directory.iterdir()]) == ("", [])
    assert "'-' is not supported" in done.stderr


@pytest.mark.parametrize(
    "command",
    [
        [*program("raftadmin"), HISTORY, "replay", "-"],
        [*program("hammer"), "--target=localhost:1", "--report=-"],
        [*program("raft_example"), "--raft_id=a", "--raft_data_dir=-"],
    ],
    ids=["replay", "report", "raft_data_dir"],
)
def test_an_output_path_rejects_a_dash(tmp_path, command):
    assert_rejects_the_dash(command, tmp_path)


@needs_linux("/dev/full")
@pytest.mark.parametrize(
    ("arguments", "is_buffered"), [([HISTORY, "log"], True), ([HISTORY, "check"], False), (["--help"], True)]
)
def test_an_unwritable_stdout_gives_one_line(arguments, is_buffered):
    outcome = write_to_full_disk(*program("raftadmin"), *arguments, is_buffered=is_buffered)
    assert outcome == (1, "cannot write to stdout: No space left on device\n")


@pytest.mark.parametrize("arguments", [[HISTORY, "log"], ["localhost:1", "backup", "-"]])
def test_a_closed_stdout_is_no_success(arguments):
    command = ["sh", "-c", '"$@" >&-', "sh", *program("raftadmin"), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert (done.returncode, done.stderr) == (1, "cannot write to stdout: it is closed\n")


@needs_linux("/dev/full")
def test_the_commands_for_a_cluster_report_an_unwritable_stdout(tmp_path):
    with LocalCluster(SCRIPT, tmp_path, size=1) as cluster:
        for command in ("status", "status --output json", "state --output json"):
            assert_reports_a_full_disk(cluster, command)
