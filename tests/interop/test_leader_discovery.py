"""Clients in Go and Node.js find the leader as the manual says."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from pyraft_lite.testing import LocalCluster
from tests.docs.walk_through import ROOT, blocks
from tests.support import engines
from tests.support.example_cluster import ExampleCluster
from tests.support.programs import run_program

BUILD = ROOT / "build" / "interop"
CLIENT = ["node", str(BUILD / "sqlite_kv" / "client.js")]
SERVER = ROOT / "examples" / "sqlite_kv" / "server.py"

LOSING_SERVER = """
import os, sys
sys.path.insert(0, {example!r})
import server

increment = server.KeyValue.Increment

async def die_before_the_first_response(self, request, context):
    response = await increment(self, request, context)
    if not os.path.exists({died!r}):
        os.mkdir({died!r})
        os._exit(1)
    return response

server.KeyValue.Increment = die_before_the_first_response
server.main()
"""


@contextmanager
def running(command: list[str]) -> Iterator[Any]:
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True, bufsize=1) as process:
        try:
            yield process
        finally:
            process.kill()


def run_client(*words: str) -> str:
    return subprocess.check_output([*CLIENT, *words], text=True, timeout=60)


def test_the_documented_service_config_leads_grpc_go_to_the_leader(tmp_path: Path) -> None:
    documented: dict[str, Any] = {}
    (code,) = [block for block in blocks("docs/services/clients.md", "python") if "OPTIONS" in block]
    exec(code, documented)
    config = dict(documented["OPTIONS"])["grpc.service_config"]
    with ExampleCluster(tmp_path) as cluster:
        cluster.form()
        with running([str(BUILD / "bin" / "balanced"), config, *cluster.addresses.split(",")]) as client:

            def calls_only_the_leader() -> bool:
                leader = cluster.nodes[cluster.leader()]
                client.stdin.write("word\n" * 10)
                return {client.stdout.readline().strip() for _ in range(10)} == {leader.address}

            cluster.wait_for(calls_only_the_leader, "the client calls only the leader")
            cluster.operate(cluster.leader(), "LeadershipTransfer")
            cluster.wait_for(calls_only_the_leader, "the client calls only the next leader")


def test_node_js_counts_an_increment_once_if_the_leader_dies(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program, died = tmp_path / "losing_server.py", tmp_path / "died"
    program.write_text(LOSING_SERVER.format(example=str(SERVER.parent), died=str(died)))
    monkeypatch.setenv("KV_TOKEN", "token")
    with LocalCluster(program, tmp_path / "nodes") as cluster:
        monkeypatch.setenv("KV_NODES", cluster.addresses)
        assert run_client("increment", "n") == "1\n"
        assert died.exists()
        assert run_client("get", "n") == "1\n"
        rejected = subprocess.run([*CLIENT, "get", "n"], env=os.environ | {"KV_TOKEN": "wrong"}, capture_output=True)
        assert rejected.returncode == 1
        assert b"UNAUTHENTICATED" in rejected.stderr


@pytest.mark.skipif(engines.chosen == "grpcio", reason="It does not support TLS.")
def test_node_js_uses_the_secret_and_leaves_a_hung_leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret, next_secret = tmp_path / "raft.secret", tmp_path / "next.secret"
    for file in (secret, next_secret):
        assert run_program("raftadmin", str(file), "secret").returncode == 0
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(secret))
    monkeypatch.setenv("KV_TOKEN", "token")
    with LocalCluster(SERVER, tmp_path / "nodes") as cluster:
        monkeypatch.setenv("KV_NODES", cluster.addresses)
        with running([*CLIENT, "watch", "colour"]) as watch:
            assert watch.stdout.readline() == "(not found)\n"
            run_client("put", "colour", "red")
            assert watch.stdout.readline() == "red\n"
            leader = cluster.leader()
            cluster.pause(leader)
            with monkeypatch.context() as rotating:
                rotating.delenv("RAFT_TLS_SECRET_FILE")
                rotating.setenv("RAFT_TLS_SECRET", secret.read_text() + next_secret.read_text())
                run_client("delete", "colour")
            assert watch.stdout.readline() == "(not found)\n"
            cluster.resume(leader)
