"""LocalCluster runs a user's node program."""

import asyncio
import sys
from pathlib import Path

import pytest

from examples import grpc_kv_store
from pyraft_lite import LeaderChannel
from pyraft_lite.testing import LocalCluster, LocalClusterError

SCRIPT = Path(grpc_kv_store.__file__)


async def test_a_script_keeps_a_write_through_a_kill_of_the_leader(tmp_path) -> None:
    async with LocalCluster(SCRIPT, tmp_path) as cluster, LeaderChannel(cluster.addresses) as channel:
        await channel.unary_unary("/KeyValue/Write")(b'["put", "k", "v"]', timeout=60)
        leader = cluster.leader()
        cluster.kill(leader)
        assert await channel.unary_unary("/KeyValue/Read")(b'"k"', timeout=60) == b'"v"'
        cluster.start(leader)
        cluster.wait_until_equal()
    assert not any(node.is_running for node in cluster.nodes.values())


def test_a_command_line_survives_an_immediate_kill_of_the_leader(tmp_path) -> None:
    with LocalCluster([sys.executable, "-m", "raftexample"], tmp_path) as cluster:
        cluster.kill("a")
        assert cluster.leader() != "a"


def test_a_failed_start_shows_the_log_of_a_program_that_got_flags_and_environment(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("INHERITED", "one")
    program = "import os, sys; print(os.environ['INHERITED'], os.environ['ADDED'], sys.argv[-1])"
    cluster = LocalCluster([sys.executable, "-c", program], tmp_path, flags=["--four"], env={"ADDED": "two three"})
    with pytest.raises(LocalClusterError, match="a exited during startup:\none two three --four"), cluster:
        pass


async def test_a_cancelled_start_kills_the_nodes(tmp_path) -> None:
    cluster = LocalCluster(["sh", "-c", "exec sleep 60"], tmp_path)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0), cluster:
            pass
    assert all(node.process and not node.is_running for node in cluster.nodes.values())


async def work(app, token) -> None:
    pass


@pytest.mark.parametrize(
    ("kind", "options", "message"),
    [
        ("python server.py", {}, "python server.py' does not exist: .* as a list"),
        (grpc_kv_store.main, {}, "cannot run <Program .* path of a Python script"),
        (grpc_kv_store.KeyValueStore, {}, "cannot run <class .* path of a Python script"),
        (SCRIPT, {"flags": "--token x"}, "pass a list"),
        (SCRIPT, {"on_leader": work}, "needs a replicated class"),
        (SCRIPT, {"env": {"RAFT_TLS_SECRET": "x"}}, "monkeypatch.setenv"),
        (SCRIPT, {"flags": ["--tls_cert=x"]}, "with --tls_cert: set"),
    ],
)
def test_invalid_arguments_are_rejected_with_the_valid_form(kind, options, message, tmp_path) -> None:
    with pytest.raises((TypeError, ValueError), match=message), LocalCluster(kind, tmp_path, **options):
        pass


def test_the_start_timeout_can_be_chosen(tmp_path):
    hanging = [sys.executable, "-c", "import time; time.sleep(60)"]
    with pytest.raises(LocalClusterError, match=r"after 0\.2 s waiting until a serves"):
        LocalCluster(hanging, tmp_path, 1, start_timeout=0.2).__enter__()
    with pytest.raises(ValueError, match="start_timeout is '60': want a positive number"):
        LocalCluster(hanging, tmp_path, start_timeout="60")
