"""How a node starts and ends, and its errors when it cannot start."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from pyraft_lite.testing.processes import LocalNode, free_ports
from tests.e2e.harness import ALONE, Cluster, add_word, get_words, run_node, taken_port
from tests.support.example_cluster import program
from tests.support.platforms import needs_proc

pytestmark = pytest.mark.timeout(120)


@pytest.mark.xdist_group("documented ports")
def test_one_command_starts_a_cluster_that_keeps_its_data(tmp_path):
    cluster = Cluster(tmp_path / "unused", names=["nodeA"])
    node = cluster.nodes["nodeA"]
    node.address = "localhost:50051"
    command = [*program("raft_example"), "--raft_id", "nodeA", "--raft_bootstrap"]

    def start() -> subprocess.Popen[bytes]:
        with node.log.open("ab") as log:
            node.process = subprocess.Popen(command, cwd=tmp_path, stdout=log, stderr=log)
        return node.process

    with cluster:
        process = start()
        cluster.leader()
        add_word(cluster, "nodeA", "persistent")
        second = run_node(*command[3:], cwd=tmp_path)
        assert second.returncode == 1
        assert second.stderr == f"raft-example: data/nodeA is in use by process {process.pid}\n"
        cluster.kill("nodeA")
        process = start()
        cluster.leader()
        cluster.check_raftadmin("localhost:50051", "barrier")
        assert get_words(cluster, "nodeA").best_words[0] == "persistent"
        assert "has no effect" in node.log.read_text()
        assert (tmp_path / "data" / "nodeA").stat().st_mode & 0o777 == 0o700
        process.send_signal(signal.SIGINT)
        assert process.wait(10) == 0


def fails_with_one_line(directory: Path, *flags: str) -> str:
    """Starts a node that must fail; returns its one line of error."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    result = run_node("--raft_id", "nodeA", "--address", address, "--log_level", "error", *flags, cwd=directory)
    assert result.returncode == 1
    assert re.fullmatch(r"raft-example: .+\n", result.stderr), result.stderr
    return result.stderr


def test_a_file_instead_of_the_directory_is_named(tmp_path):
    (tmp_path / "data").write_text("")
    assert "data/nodeA" in fails_with_one_line(tmp_path)


@needs_proc
def test_a_directory_without_permission_is_named(tmp_path):
    assert "/proc/nowhere/nodeA" in fails_with_one_line(tmp_path, "--raft_data_dir", "/proc/nowhere")


def test_a_damaged_database_is_named_and_kept(tmp_path):
    damage = b"garbage" * 2000
    database = tmp_path / "data" / "nodeA" / "data.mdb"
    database.parent.mkdir(parents=True)
    database.write_bytes(damage)
    assert "data/nodeA" in fails_with_one_line(tmp_path)
    assert database.read_bytes() == damage


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("127.0.0.1:1", ' does not list this node: add {"id": "nodeA", "address": "127.0.0.1:'),
        ("[::]:1", ": '[::]:1' names no machine: want host:port"),
        ("", ": "),
    ],
)
def test_an_invalid_peers_json_is_refused(tmp_path, address, reason):
    path = tmp_path / "data" / "nodeA" / "peers.json"
    path.parent.mkdir(parents=True)
    path.write_text(json.dumps([{"id": "nodeA", "address": address}]))
    assert f"data/nodeA/peers.json{reason}" in fails_with_one_line(tmp_path)
    assert path.exists()


def test_a_peers_json_that_cannot_be_removed_is_refused(tmp_path, mount_namespace):
    with Cluster(tmp_path / "data", names=["nodeA"], flags=ALONE) as cluster:
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.stop("nodeA")
        node = cluster.nodes["nodeA"]
        path = tmp_path / "data" / "nodeA" / "peers.json"
        path.write_text(json.dumps([{"id": "nodeA", "address": node.address}]))
        before = sorted(path.parent.rglob("*"))
        script = 'mount --bind "$0" "$0" && exec "$@" --log_level error'  # The mount ends with the process.
        command = [*mount_namespace, "sh", "-c", script, str(path), *cluster.command(node)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
        assert result.returncode == 1
        assert re.fullmatch(rf"raft-example: cannot remove {path}: Device or resource busy, .+\n", result.stderr)
        assert sorted(path.parent.rglob("*")) == before, "no snapshot was written"
        cluster.start("nodeA")
        cluster.leader()
        assert not path.exists()


def test_a_port_in_use_is_named(tmp_path):
    with taken_port() as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert address in fails_with_one_line(tmp_path, "--address", address)
        assert address in fails_with_one_line(tmp_path, "--listen", address)


def test_a_node_listens_beyond_loopback_only_if_plaintext_is_chosen(tmp_path):
    port = free_ports(1)[0]
    assert "--tls_mode=off" in fails_with_one_line(tmp_path, "--listen", f"0.0.0.0:{port}")
    with Cluster(tmp_path, names=["nodeA"], flags=ALONE) as cluster:
        cluster.nodes["nodeA"].address = f"127.0.0.1:{port}"
        cluster.start("nodeA", "--listen", f"0.0.0.0:{port}", "--tls_mode=off")
        assert cluster.state("nodeA") is not None


class ShellCluster(Cluster):
    """A shell starts its nodes, with ``exec "$@"``."""

    script = ""

    def command(self, node: LocalNode) -> list[str]:
        return ["sh", "-c", self.script, "-", *super().command(node)]


def test_all_programs_work_without_standard_streams(tmp_path):
    closed = 'exec "$@" <&- >&- 2>&-'
    with ShellCluster(tmp_path, names=["nodeA"], flags=ALONE) as cluster:
        cluster.script = closed
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.leader()
        target = cluster.nodes["nodeA"].address
        subprocess.run(["sh", "-c", closed, "-", *program("hammer"), "--target", target], timeout=60, check=True)
        assert cluster.words("nodeA")[0] == "éénduizend negenhonderdnegenennegentig"
        query = ["sh", "-c", 'exec "$@" 2>&-', "-", *program("raftadmin"), target, "state"]
        assert subprocess.run(query, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b""
        subprocess.run(["sh", "-c", closed, "-", *program("raftadmin"), target, "status"], timeout=60, check=True)
        assert cluster.stop("nodeA") == 0


def test_idle_clients_leave_a_node_enough_open_files(tmp_path):
    with ShellCluster(tmp_path, names=["nodeA"], flags=ALONE) as cluster, contextlib.ExitStack() as clients:
        cluster.script = 'ulimit -S -n 64; exec "$@"'
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.leader()
        host, port = cluster.nodes["nodeA"].address.split(":")
        for _ in range(100):
            clients.enter_context(socket.create_connection((host, int(port))))
        cluster.operate("nodeA", "Snapshot")


def test_a_data_directory_may_have_any_name(tmp_path):
    directory = tmp_path / os.fsdecode(b"\xff \n")
    with Cluster(directory, names=["nodeA"], flags=ALONE) as cluster:
        cluster.start("nodeA", "--raft_bootstrap")
        cluster.leader()
        add_word(cluster, "nodeA", "word")
        cluster.check_raftadmin(cluster.nodes["nodeA"].address, "snapshot")
        assert cluster.stop("nodeA") == 0
        cluster.start("nodeA")
        assert cluster.words("nodeA")[0] == "word"
        assert "is in use" in run_node("--raft_id", "nodeA", "--raft_data_dir", str(directory), cwd=tmp_path).stderr
