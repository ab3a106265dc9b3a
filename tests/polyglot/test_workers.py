"""Each language's worker, alone: its loop, its stream, its lease and its secret."""

import signal

import pytest

from pyraft_lite.admin.secret import write_secret
from pyraft_lite.testing import LocalCluster
from tests.support.job_queue import EXAMPLE, SERVER, WORKERS, Worker, connect, counts, history, submit

CHANGED_SERVER = """
import asyncio, grpc, os, sys
sys.path.insert(0, {example!r})
import server, store

Claim, Complete = server.Queue.Claim, server.Queue.Complete

def is_first(name):
    path = os.path.join(os.path.dirname(__file__), name)
    return not os.path.exists(path) and not os.mkdir(path)

{change}
server.main()
"""

DIES_BEFORE_ITS_RESPONSES = """
def dying(method):
    async def call(self, request, context):
        response = await method(self, request, context)
        return os._exit(1) if is_first(method.__name__) else response
    return call

server.Queue.Claim, server.Queue.Complete = dying(Claim), dying(Complete)
"""

HAS_ODD_CLAIMS = """
async def claim(self, request, context):
    headers = dict(context.invocation_metadata())
    print("attempt", headers["raft-request-id"], headers.get("raft-retry"), flush=True)
    if is_first("overload"):
        await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "retry this")
    if is_first("pushback"):
        await context.abort(grpc.StatusCode.UNAVAILABLE, "final answer", [("grpc-retry-pushback-ms", "-1")])
    if is_first("bug"):
        await context.abort(grpc.StatusCode.UNKNOWN, "a bug")
    await asyncio.sleep(2.5)
    return await Claim(self, request, context)

server.Queue.Claim = claim
"""

each_language = pytest.mark.parametrize("language", WORKERS)


def changed_server(directory, change):
    (program := directory / "changed_server.py").write_text(CHANGED_SERVER.format(example=str(EXAMPLE), change=change))
    return program


@each_language
def test_a_write_counts_once_if_the_leader_dies_before_its_response(tmp_path, language):
    with LocalCluster(changed_server(tmp_path, DIES_BEFORE_ITS_RESPONSES), tmp_path / "nodes") as cluster:
        with connect(cluster) as queue:
            submit(queue, "first")

        def restart_the_dead():
            for name in [name for name, node in cluster.nodes.items() if not node.is_running]:
                cluster.start(name)
            return worker.keys("done")

        with Worker(language, cluster.addresses) as worker, connect(cluster) as queue:
            cluster.wait_for(restart_the_dead, "the job is done")
            assert history(queue) == {"first": ["submitted", "claimed", "completed"]}
    assert ((tmp_path / "Claim").exists(), (tmp_path / "Complete").exists(), worker.errors) == (True, True, [])


@pytest.mark.parametrize("language", [each for each in WORKERS if each != "python"])
def test_the_loop_follows_the_recipe(tmp_path, language):
    with LocalCluster(changed_server(tmp_path, HAS_ODD_CLAIMS), tmp_path / "nodes", size=1) as cluster:
        with connect(cluster) as queue:
            submit(queue, "first")
        with Worker(language, cluster.addresses) as worker:
            cluster.wait_for(lambda: worker.keys("done"), "a slow call has succeeded")
        lines = cluster.nodes["a"].log.read_text().splitlines()
    ids, headers = zip(*[line.split()[1:] for line in lines if line.startswith("attempt ")][:5], strict=True)
    assert [ids.index(each) for each in ids] == [0, 0, 2, 3, 3]
    assert headers == ("None", "1", "None", "None", "1")
    assert ("final answer" in worker.errors[0], "a bug" in worker.errors[1], worker.errors[2:]) == (True, True, [])


@each_language
def test_an_idle_worker_gets_a_job_while_any_node_is_frozen(tmp_path, language):
    with LocalCluster(SERVER, tmp_path) as cluster, Worker(language, cluster.addresses) as worker:
        for name in cluster.nodes:
            cluster.pause(name)
            with connect(cluster) as queue:
                submit(queue, name)
            cluster.wait_for(lambda name=name: name in worker.keys("done"), "the job is done")
            cluster.resume(name)
            cluster.wait_until_equal()
    assert worker.errors == []


@each_language
def test_a_worker_renews_its_lease_notices_its_loss_and_reports_a_failure(tmp_path, language):
    with (
        LocalCluster(SERVER, tmp_path, size=1, flags=["--lease_seconds=3"]) as cluster,
        connect(cluster) as queue,
        Worker(language, cluster.addresses) as worker,
    ):
        submit(queue, "long", "6000")
        cluster.wait_for(lambda: worker.keys("done"), "the job is done")
        submit(queue, "bad", "not a number")
        cluster.wait_for(lambda: worker.keys("failed"), "the job has failed")
        submit(queue, "endless", "3600000")
        cluster.wait_for(lambda: "claimed" in history(queue)["endless"], "the job runs")
        worker.process.send_signal(signal.SIGSTOP)
        cluster.wait_for(lambda: "leased" not in counts(queue), "the lease has expired")
        worker.process.send_signal(signal.SIGCONT)
        cluster.wait_for(lambda: worker.keys("lost") == ["endless"], "the worker has abandoned the job")
        events = history(queue)
    assert (events["long"], events["bad"][2], worker.errors) == (["submitted", "claimed", "completed"], "failed", [])


@each_language
def test_a_worker_connects_at_each_step_of_a_rotation(tmp_path, monkeypatch, language):
    for name in "old", "new":
        write_secret(tmp_path / name)
    old, new = ((tmp_path / name).read_text() for name in ("old", "new"))
    steps, nodes_file, workers_file = [old, old + new, new + old, new], tmp_path / "nodes.secret", tmp_path / "secret"
    nodes_file.write_text(old)
    monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(nodes_file))
    with LocalCluster(SERVER, tmp_path / "nodes", size=1) as cluster:
        # Either side may take a step first.
        for key, (nodes_step, workers_step) in enumerate([(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)]):
            nodes_file.write_text(steps[nodes_step])
            workers_file.write_text(steps[workers_step])
            with connect(cluster) as queue:
                submit(queue, str(key))
            with Worker(language, cluster.addresses, RAFT_TLS_SECRET_FILE=str(workers_file)) as worker:
                cluster.wait_for(lambda worker=worker: worker.keys("done"), "the job is done")
            assert (worker.keys("done"), worker.errors) == ([str(key)], [])
