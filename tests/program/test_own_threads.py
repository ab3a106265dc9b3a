"""A node's blocking work does not depend on asyncio's default executor."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

from pyraft_lite.pb.raft_backup_pb2 import BackupRequest
from pyraft_lite.pb.raft_backup_pb2_grpc import RaftBackupStub
from pyraft_lite.program.own_threads import in_own_thread, own_threads
from tests.sqlite.nodes import Cluster
from tests.support.timing import WAIT_TIMEOUT


async def test_nodes_work_and_stop_while_the_default_executor_is_occupied(tmp_path):
    loop, release = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    occupying = loop.run_in_executor(None, release.wait, WAIT_TIMEOUT)
    cluster = Cluster(tmp_path)
    store = await cluster.form("a", "CREATE TABLE items (name)")
    await store.transaction(lambda db: db.execute("INSERT INTO items VALUES ('tea')").rowcount)
    leader = cluster.nodes["a"].raft
    await leader.snapshot()
    copy = await cluster.start("b", "CREATE TABLE items (name)")
    await cluster.nodes["b"].raft.wait_applied(await leader.add_voter("b", cluster.addresses["b"]))
    assert leader.snapshots_sent["b"]
    assert await copy.query("SELECT name FROM items", local=True) == [("tea",)]
    async with grpc.aio.insecure_channel(cluster.addresses["a"]) as channel:
        assert b"tea" in b"".join([part.data async for part in RaftBackupStub(channel).Read(BackupRequest())])
    for name in "ab":
        await cluster.stop(name)
    assert not occupying.done()
    release.set()


async def test_the_last_user_stops_the_threads():
    with own_threads():
        with own_threads():
            thread = await in_own_thread(threading.current_thread)
        assert (await in_own_thread(threading.current_thread)).name == thread.name == "raft-work"
    assert not thread.is_alive()


def test_a_program_waits_for_a_job_whose_caller_was_cancelled():
    started, release, finished = threading.Event(), threading.Event(), []

    def job():
        started.set()
        finished.append(release.wait(WAIT_TIMEOUT))

    async def main():
        with own_threads():
            caller = asyncio.create_task(in_own_thread(job))
            await asyncio.to_thread(started.wait)
            caller.cancel()
        asyncio.get_running_loop().call_later(0.2, release.set)  # Fires only if the loop waits.

    asyncio.run(main())
    assert finished == [True]
