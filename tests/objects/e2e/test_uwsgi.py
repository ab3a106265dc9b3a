"""Under any options of uWSGI, a call returns, or its error names the missing option."""

import os
import re
import signal
import subprocess

import pytest

from pyraft_lite.store import Store
from pyraft_lite.testing.processes import free_ports
from tests.objects.e2e.uwsgi_command import uwsgi_command
from tests.objects.replica.test_busy import wait_for

APP = """
import os, time, uwsgi
from pyraft_lite.objects.client.threads import shared_thread
from pyraft_lite.store import Store

node = {connection}
store = node.open()
application = print

def call():
    try:
        result = store.set("greeting", "hello") or "done"
    except Exception as error:
        result = repr(error)
    os.write(2, f"result {{uwsgi.worker_id()}}: {{result}}\\n".encode())

if uwsgi.worker_id():
    call()
else:
    store.get("greeting")
    if uwsgi.masterpid() or uwsgi.numproc > 1:  # A thread that wants the GIL during the fork would hang the worker.
        (node._thread or shared_thread)._own.loop.call_soon_threadsafe(time.sleep, 3)
        time.sleep(0.5)
    uwsgi.post_fork_hook = call
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """Hosts a node, and returns its arguments."""
    address, data = f"127.0.0.1:{free_ports(1)[0]}", str(tmp_path_factory.mktemp("data"))
    with Store.node(address, data=data, bootstrap=True):
        yield {"address": address, "data": data, "bootstrap": True, "timeout": 60}


def run(directory, flags, workers, connection):
    """Returns the result of one call in each worker, and the log."""
    (http,) = free_ports(1)
    (directory / "app.py").write_text(APP.format(connection=connection))
    command = [*uwsgi_command(), f"--http-socket=127.0.0.1:{http}", "--module=app", f"--workers={workers}"]
    log = directory / "log"

    def results():
        return [result for _, result in sorted(re.findall(r"result (\d): (.*)", log.read_text()))]

    with log.open("ab") as file:
        server = subprocess.Popen(
            command + flags.split(), cwd=directory, stdin=subprocess.DEVNULL, stderr=file, start_new_session=True
        )
    try:
        wait_for(lambda: len(results()) == workers or server.poll() is not None)
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()
    return results(), log.read_text()


@pytest.mark.essential
@pytest.mark.parametrize(
    ("flags", "workers"), [("", 1), ("--lazy-apps", 2), ("--master --py-call-uwsgi-fork-hooks", 2)]
)
def test_a_node_works_without_an_unsafe_fork(flags, workers, host, tmp_path):
    results, log = run(tmp_path, flags, workers, f"Store.node(**{host})")
    assert results == ["done"] * workers
    assert "start it with" not in log


@pytest.mark.parametrize(("flags", "workers"), [("--master", 1), ("", 2)])
def test_an_inherited_node_asks_for_lazy_apps(flags, workers, host, tmp_path):
    results, log = run(tmp_path, flags, workers, f"Store.node(**{host})")
    assert re.match("RuntimeError.*--lazy-apps", results[-1])
    assert "\nuWSGI cannot safely fork" in log


def test_a_client_that_was_used_at_import_works_in_each_worker(host, tmp_path):
    results, _ = run(tmp_path, "--master", 2, f"Store.connect({host['address']!r}, timeout=60)")
    assert results == ["done", "done"]
