"""``raftadmin apply_log`` warns of a failed command, and keeps the original's response and exit code."""

import json

from pyraft_lite.runtime import Applied
from pyraft_lite.testing import LocalCluster
from tests.admin.sql_client import NODE
from tests.admin.test_sql import ESCAPED, HOSTILE
from tests.node.scripted_raft import ScriptedRaft, run, serving
from tests.support.programs import run_program

WARNING = "warning: the command is in the log, but failed: "


def assert_nonsense_gives_a_warning(program, directory, failure):
    with LocalCluster(program, directory, size=1) as cluster:
        result = run_program("raftadmin", "--leader", cluster.nodes["a"].address, "apply_log", "nonsense", "")
    assert (result.returncode, result.stdout) == (0, "")
    *_, response, warning = result.stderr.splitlines()
    assert "Response: index: " in response
    assert WARNING + failure in warning


def test_failure_of_a_real_state_machine_is_a_warning(tmp_path):
    assert_nonsense_gives_a_warning(NODE, tmp_path, "it was rolled back after AssertionError: the library")


async def test_returned_exception_is_one_short_line_and_leaves_stdout_unchanged():
    responses = iter([b"result", ValueError(HOSTILE + "\udc80" + "é" * 100_000)])

    class Responding(ScriptedRaft):
        async def apply(self, data, extensions=b""):
            return Applied(7, next(responses))

    async with serving(Responding()) as address:
        command = "raftadmin", address, "apply_log", "data", "", "--output", "json"
        code, output, errors = await run(*command)
        assert (code, int(json.loads(output)["index"]), errors) == (0, 7, "")
        failed = await run(*command)
    assert failed[:2] == (code, output)
    [warning] = failed[2].splitlines()
    assert f"{WARNING}ValueError: {ESCAPED}" in warning
    assert len(warning) < 1000
