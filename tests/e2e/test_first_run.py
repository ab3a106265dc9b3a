"""After each common mistake of a first run, the messages name a step that works."""

import json
import re

import pytest

from tests.e2e.harness import STEADY, Cluster
from tests.support.example_cluster import ExampleCluster
from tests.support.programs import run_here


def logged(cluster, name, text):
    """Waits for a line in a node's log, and returns the line."""
    log = cluster.nodes[name].log
    cluster.wait_for(lambda: text in log.read_text(), f"{name} logs {text!r}")
    return next(line for line in log.read_text().splitlines() if text in line)


def hint(result):
    assert (result.returncode, result.stdout) == (1, "")
    return result.stderr.partition("\nhint: ")[2]


def test_a_second_bootstrapped_node_is_told_to_move_its_own_directory(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.wait_for((tmp_path / "nodeA/commit").exists, "nodeA has committed")
        ExampleCluster.launch(cluster, "nodeB", "--raft_bootstrap")
        assert f"stop nodeB, move {tmp_path / 'nodeB'} away" in logged(cluster, "nodeB", "nodeB forms a")
        add = ("--leader", cluster.nodes["nodeA"].address, "add_voter", "nodeB", cluster.nodes["nodeB"].address, "0")
        assert "without the bootstrap flag" in hint(cluster.raftadmin(*add))
        cluster.stop("nodeB")
        (tmp_path / "nodeB").rename(tmp_path / "away")
        cluster.start("nodeB")
        cluster.check_raftadmin(*add)


def test_the_bootstrap_flag_is_named_until_a_cluster_exists(tmp_path):
    with Cluster(tmp_path, ("nodeA", "nodeB")) as cluster:
        first, second = (each.address for each in cluster.nodes.values())
        for name in cluster.nodes:
            cluster.start(name)
        advice = "if no node has formed a cluster yet, restart only the first node with --raft_bootstrap"
        add = (first, "add_voter", "nodeB", second, "0")
        assert advice in logged(cluster, "nodeA", "waiting until a leader adds")
        as_json = cluster.raftadmin(cluster.target, "status", "--output", "json")
        assert json.loads(as_json.stdout)["verdict"].endswith("or start all nodes with the same --peers")
        assert as_json.stderr == ""
        assert cluster.raftadmin(cluster.target, "status").stderr.count(advice) == 1
        assert advice in hint(cluster.raftadmin(*add))
        assert f"raftadmin {first} status" in hint(cluster.raftadmin("--leader", "--timeout", "0.1", *add))
        cluster.stop("nodeA")
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.leader()
        status = cluster.raftadmin(cluster.target, "status")
        assert "add_voter nodeB" in status.stdout
        assert "--raft_bootstrap" not in status.stdout + status.stderr
        cluster.check_raftadmin(*add)


def test_a_follower_names_the_leader_and_the_flag(cluster):
    leader, follower, other = (each.address for each in cluster.nodes.values())
    found = hint(cluster.raftadmin(follower, "add_voter", "nodeC", other, "0"))
    assert f"the leader is {leader}" in found
    suggested = re.search(r"raftadmin (--leader .*) \.\.\.", found)[1].split()
    cluster.check_raftadmin(*suggested, "nodeC", other, "0")


def test_a_change_with_a_wrong_index_succeeds_with_the_latest(cluster):
    add = ("--leader", cluster.target, "add_voter", "nodeC", cluster.nodes["nodeC"].address)
    failed = cluster.raftadmin(*add, "1000")
    assert "retry with the latest index; or pass 0" in hint(failed)
    cluster.check_raftadmin(*add, re.search(r"latest is (\d+)", failed.stderr)[1])


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("add_voter nodeB localhost:2", "pass 0 as <previous_index>"),
        ("remove_server nodeB", "pass 0 as <previous_index>"),
        ("--leader barrier", "--leader goes before the address"),
        ("--timeout 1 barrier", "flags go before the address"),
        ("barrier --leader", "--leader goes before the address"),
        ("join", "raftadmin --help"),
    ],
)
def test_a_usage_error_has_a_hint(arguments, advice):
    code, output, errors = run_here("raftadmin", "localhost:1", *arguments.split())
    assert (code, output) == (1, "")
    assert f"\nhint: {advice}" in errors


def test_hammer_names_the_missing_nodes_while_it_waits(tmp_path):
    with Cluster(tmp_path, ("nodeA", "nodeB"), STEADY) as cluster:
        cluster.start("nodeA")
        with cluster.start_hammer() as hammer:
            line = hammer.stderr.readline()
            hammer.kill()
        assert line.startswith("hammer: waiting for a leader: ")
        assert cluster.nodes["nodeB"].address in line


def test_the_help_of_raftadmin_lists_every_command():
    commands = re.findall(r"\w+", run_here("raftadmin")[2].partition("Commands: ")[2])
    rows = re.findall(r"(?m)^    (\w.*?)(?:  |$)", run_here("raftadmin", "--help")[1].partition("Commands for")[2])
    assert sorted(re.findall(r"[a-z_]+", " ".join(rows))) == sorted([*commands, "log"])  # For nodes, and for a file.


def test_the_help_of_a_node_starts_with_an_example_and_the_originals_flags():
    example, _, options = run_here("raft_example", "--help")[1].partition("\nOptions:\n")
    assert "\n    raftadmin localhost:50051 add_voter nodeB localhost:50052 0\n" in example
    first, *groups = options.split("\n\n")
    assert "--raft_bootstrap" in first
    assert "--tls" not in first
    assert any(each.startswith("TLS:") for each in groups)
