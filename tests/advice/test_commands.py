"""Advice that names a command of raftadmin: the command, run as printed, ends the problem."""

import json
import re
import shlex
import shutil

from tests.admin.test_start import HISTORY
from tests.e2e.harness import ALONE, STEADY, Cluster, add_word, after, members
from tests.support.programs import run_program

AWKWARD = "it's node $B"


def follow(cluster, text, target):
    """Runs the first command in a text, split as by a shell. Only the placeholder of the target is replaced."""
    advice = re.search(r"raftadmin ((?:--|TARGET|ADDRESS).*?)(?:[,;] |$)", text, re.MULTILINE)[1]
    result = cluster.raftadmin(*shlex.split(re.sub("TARGET|ADDRESS", target, advice)))
    assert result.returncode == 0, result.stderr


def verdict(cluster, target):
    result = cluster.raftadmin(target, "status")
    return result.returncode, result.stdout.splitlines()[0]


def test_the_status_adds_an_empty_node_and_a_removed_one(tmp_path):
    with Cluster(tmp_path, [AWKWARD, "a"], STEADY) as cluster:
        cluster.start("a", "--raft_bootstrap")
        cluster.start(AWKWARD, *ALONE)
        cluster.leader()
        outsider = cluster.nodes[AWKWARD].address
        follow(cluster, verdict(cluster, outsider)[1], cluster.target)
        assert members(cluster, "a") == {"a": "VOTER", AWKWARD: "VOTER"}

        cluster.operate("a", "RemoveServer", id=AWKWARD)
        cluster.wait_for(lambda: "removed from the cluster" in verdict(cluster, outsider)[1], "the node knows")
        for target in (outsider, cluster.target):
            code, text = verdict(cluster, target)
            assert (code, f"the listed node {AWKWARD} is not a member: removed" in text) == (0, True)
        follow(cluster, text, cluster.target)
        assert members(cluster, "a") == {"a": "VOTER", AWKWARD: "VOTER"}
        assert verdict(cluster, cluster.target) == (0, "healthy, tolerates no failures: add voters")


def test_the_log_adds_an_empty_node(tmp_path):
    with Cluster(tmp_path, ["a", AWKWARD], STEADY) as cluster:
        cluster.start("a", "--raft_bootstrap")
        cluster.start(AWKWARD, *ALONE, "--log_format=json")
        log = cluster.nodes[AWKWARD].log
        line = cluster.wait_for(lambda: re.search(".*until a leader adds.*\n", log.read_text()), "the node advises")
        follow(cluster, json.loads(line[0])["command"], cluster.target)
        assert members(cluster, "a") == {"a": "VOTER", AWKWARD: "VOTER"}


class Altered(Cluster):
    """Its nodes first run a statement."""

    statement = ""

    def command(self, node):
        return after(self.statement, super().command(node))


def test_a_snapshot_replaces_the_backup_that_a_node_cannot_send(tmp_path):
    with Altered(tmp_path / "old", ["a"], ALONE) as cluster:
        cluster.statement = "from pyraft_lite.node.services.backup import BackupService; del BackupService.Read"
        cluster.form()
        add_word(cluster, "a", "saved")
        follow(cluster, cluster.raftadmin(cluster.target, "backup", str(tmp_path / "file")).stderr, cluster.target)
        copy = shutil.copytree(max(tmp_path.glob("old/a/snapshots/*")), tmp_path / "copy")
    with Cluster(tmp_path / "new", ["a"], ALONE) as cluster:
        cluster.start("a", "--restore", str(copy))
        cluster.leader()
        assert "saved" in cluster.words("a")


SLOW_BARRIER = """
import asyncio
from pyraft_lite.runtime import Raft
async def barrier(raft, original=Raft.barrier):
    await asyncio.sleep(1.5)
    return await original(raft)
Raft.barrier = barrier
"""


def test_an_extracted_state_forms_a_new_cluster(tmp_path):
    backup, state = str(tmp_path / "backup"), str(tmp_path / "state")
    with Cluster(tmp_path / "old", ["a"], ALONE) as cluster:
        cluster.form()
        add_word(cluster, "a", "saved")
        assert "run: raftadmin NODES backup FILE" in cluster.raftadmin(cluster.target, "extract", state).stderr
        cluster.check_raftadmin(cluster.target, "backup", backup)
        cluster.check_raftadmin(backup, "extract", state)
    with Cluster(tmp_path / "new", ["a"], ALONE) as cluster:
        cluster.start("a", "--restore", state, "--restore_format", "state")
        cluster.leader()
        assert "saved" in cluster.words("a")


def test_a_longer_timeout_gets_the_backup_of_a_slow_leader(tmp_path):
    with Altered(tmp_path, ["a"], ALONE) as cluster:
        cluster.statement = SLOW_BARRIER
        cluster.form()
        backup = cluster.target, "backup", str(tmp_path / "saved")
        advice = cluster.wait_for(
            lambda: re.search(r"raise (--\w+)", cluster.raftadmin("--timeout=0.3", *backup).stderr), "it times out"
        )
        cluster.check_raftadmin(advice[1], "20", *backup)
        cluster.check_raftadmin(str(tmp_path / "saved"), "check")


def test_check_lists_the_entries_that_a_replay_can_reach(tmp_path):
    replay = "raftadmin", str(HISTORY), "replay", str(tmp_path / "shop.db"), "--until"
    (command,) = re.findall(r"does not cover .*: raftadmin FILE (\w+)", run_program(*replay, "9999").stderr)
    (last,) = re.findall(r"history: the entries \d+ to (\d+)", run_program("raftadmin", str(HISTORY), command).stdout)
    assert run_program(*replay, last).returncode == 0
