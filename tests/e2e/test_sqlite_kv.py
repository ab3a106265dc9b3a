"""The service in examples/sqlite_kv works as a copy, and neither loses nor doubles a write when nodes are killed."""

import asyncio
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from examples.sqlite_kv import kv_pb2 as pb
from pyraft_lite import LeaderChannel
from pyraft_lite.testing import LocalCluster
from tests.e2e.sqlite_kv import EXAMPLE, FLAGS, SERVER, admin, call, restart, restored, stored_items
from tests.support.sizes import size
from tests.support.timing import until

CALLERS = 16


def kill_during_restores(cluster, name):
    """Lets a node that is down receive a snapshot, and die at each step of the restore."""
    for other in cluster.nodes.keys() - {name}:
        cluster.operate(other, "Snapshot")
    before, directory = stored_items(cluster, name), cluster.directory / name / "disk-fsm"

    def die_at(step):
        cluster.kind = [sys.executable, Path(__file__).with_name("dying_restore.py"), step, SERVER]
        cluster.launch(name)
        assert cluster.nodes[name].process.wait(60) == -signal.SIGKILL

    die_at("check")
    kept = stored_items(cluster, name)  # The node may have replayed its own last entries.
    assert kept | {"n": before["n"]} == before
    die_at("rename")
    assert {each.name for each in directory.iterdir() if not each.name.endswith("-version")} == {"copy-new"}
    die_at("open")
    assert int(stored_items(cluster, name)["n"]) > int(kept["n"]) >= int(before["n"])
    cluster.kind = SERVER
    cluster.start(name)
    assert not list(directory.glob("copy-*"))


def kill_during_migration(cluster):
    """Deploys a migration in which every node dies, and restarts the nodes as a supervisor would."""

    def has_migrated():
        for name, node in cluster.nodes.items():
            if not node.is_running:
                cluster.launch(name)
        return admin(cluster.addresses, "status").stdout.count("(migration 2 of 2)") == 3

    cluster.kind = Path(__file__).with_name("migrating_kv.py")
    for name in cluster.nodes:
        cluster.kill(name)
    cluster.wait_for(has_migrated, "all nodes have migrated")
    assert len(list(cluster.directory.glob("*.died"))) == 3


def put(cluster, key, ttl_seconds=0):
    async def send():
        async with LeaderChannel(cluster.addresses) as channel:
            await call(channel, "Put", pb.PutRequest(key=key, value=b"x", ttl_seconds=ttl_seconds))

    asyncio.run(send())


def edit_by_hand(cluster, name, sql):
    with closing(sqlite3.connect(cluster.directory / name / "disk-fsm/state.db", timeout=60)) as db, db:
        db.execute(sql)


def test_the_runbook_replaces_a_node_whose_rows_were_deleted_by_hand(tmp_path):
    with LocalCluster(SERVER, tmp_path, flags=FLAGS) as cluster:
        put(cluster, "a")
        assert admin(cluster.addresses, "verify").returncode == 0
        bad = min(cluster.nodes.keys() - {cluster.leader()})
        edit_by_hand(cluster, bad, "DELETE FROM items")
        found = admin(cluster.addresses, "verify")
        assert (found.returncode, found.stdout.startswith(f"{bad} differed: the part 'items' differs")) == (3, True)
        restart(cluster, bad)
        assert f"{bad} has diverged" in admin(cluster.addresses, "status").stdout
        assert f"state of {bad}" not in admin(cluster.addresses, "backup", tmp_path / "backup").stderr
        cluster.stop(bad)
        (tmp_path / bad).rename(tmp_path / "old")
        cluster.start(bad)
        cluster.wait_for(lambda: admin(cluster.addresses, "verify").returncode == 0, "the node is equal")
        assert stored_items(cluster, bad) == {"a": b"x"}


def test_the_runbook_keeps_the_chosen_state_if_all_nodes_differ(tmp_path):
    backup = tmp_path / "kept.backup"
    with LocalCluster(SERVER, tmp_path / "old", flags=FLAGS) as cluster:
        put(cluster, "a")
        assert admin(cluster.addresses, "verify").returncode == 0
        for name in cluster.nodes:
            edit_by_hand(cluster, name, f"UPDATE items SET value = CAST('{name}' AS BLOB)")
        assert admin(cluster.addresses, "verify").stdout.splitlines()[0].count(" differed: ") == 3
        assert admin(cluster.nodes["b"].address, "backup", "--stale", backup).returncode == 0
    with restored(tmp_path / "new", backup) as cluster:
        assert [stored_items(cluster, name) for name in cluster.nodes] == [{"a": b"b"}] * 3


def test_keys_expire_after_a_leader_with_a_fast_clock(tmp_path):
    fast = "import runpy, sys, time; real = time.clock_gettime"
    fast += "; time.clock_gettime = lambda clock: real(clock) + 7200 * (clock == time.CLOCK_REALTIME)"
    fast += f"; sys.path.insert(0, {str(EXAMPLE)!r}); runpy.run_path({str(SERVER)!r}, run_name='__main__')"
    with LocalCluster(["env", sys.executable, "-c", fast], tmp_path, size=1, flags=FLAGS) as cluster:
        put(cluster, "lasting")
        cluster.kind = SERVER
        restart(cluster, "a")
        put(cluster, "brief", ttl_seconds=1)
        with closing(sqlite3.connect(tmp_path / "a/disk-fsm/state.db")) as db:
            deadlines = db.execute("SELECT expires_at FROM items WHERE key = 'brief'").fetchall()
        assert all(each / 1e9 > time.time() + 3600 for (each,) in deadlines)
        cluster.wait_for(lambda: stored_items(cluster, "a").keys() == {"lasting"}, "the key has expired")


def test_a_copy_passes_its_own_tests(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    copy = shutil.copytree(EXAMPLE, tmp_path / "copy")
    command = [sys.executable, "-m", "pytest"]
    result = subprocess.run(command, cwd=copy, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.timeout(300)
@pytest.mark.essential
async def test_kills_neither_lose_nor_double_an_increment(tmp_path):
    # Larger than SQLite's cache, so that an interrupted migration leaves pages in the WAL.
    ballast = {f"ballast {each}": bytes([each]) * 500_000 for each in range(size(10, 100))}
    totals = []
    is_done = False

    async def count(channel):
        while not is_done:
            response = await call(channel, "Increment", pb.IncrementRequest(key="n", amount=1))
            totals.append(pb.IncrementResponse.FromString(response).value)

    async def progress():
        goal = len(totals) + 10 * CALLERS
        await until(lambda: len(totals) >= goal)

    async with LocalCluster(SERVER, tmp_path, flags=FLAGS) as cluster, LeaderChannel(cluster.addresses) as channel:
        for key, value in ballast.items():
            await call(channel, "Put", pb.PutRequest(key=key, value=value))
        async with asyncio.TaskGroup() as callers:
            for _ in range(CALLERS):
                callers.create_task(count(channel))
            for _ in range(size(1, 10)):
                leader = await asyncio.to_thread(cluster.leader)
                await progress()
                await asyncio.to_thread(cluster.kill, leader)
                await progress()
                await asyncio.to_thread(kill_during_restores, cluster, leader)
                await progress()
                await asyncio.to_thread(restart, cluster, *cluster.nodes)
            await progress()
            await asyncio.to_thread(kill_during_migration, cluster)
            await progress()
            is_done = True
        assert sorted(totals) == list(range(1, len(totals) + 1))
        cluster.wait_until_equal()
        for name in cluster.nodes:
            assert cluster.stop(name) == 0
            items = stored_items(cluster, name)
            assert int(items.pop("n")) == len(totals)
            assert items == ballast


def test_the_watch_of_the_client_outlasts_junk_and_leader_changes(tmp_path):
    with LocalCluster(SERVER, tmp_path, flags=FLAGS) as cluster:
        client = [sys.executable, EXAMPLE / "client.py", "--nodes", cluster.addresses, "--token", "secret"]
        with subprocess.Popen([*client, "watch", "n"], stdout=subprocess.PIPE, text=True) as watch:
            try:
                assert watch.stdout.readline() == "(not found)\n"
                invalid_utf8_key = b"\x0a\x03\x0a\x01\xff"
                for junk in (b"", b"hi", b"junk", invalid_utf8_key):
                    cluster.operate(cluster.leader(), "ApplyLog", data=junk, extensions=junk)
                cluster.operate(cluster.leader(), "LeadershipTransfer")
                subprocess.run([*client, "put", "n", "-5"], check=True)
                assert "-5\n" in watch.stdout
                assert cluster.stop(cluster.leader()) == 0
                assert subprocess.check_output([*client, "increment", "n"]) == b"-4\n"
                assert "-4\n" in watch.stdout
            finally:
                watch.kill()
