"""Runs examples/sqlite_http on three nodes behind HAProxy."""

import json
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from examples.sqlite_http.accounts import MAX_FAILURES, hash_password
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.docs.walk_through import ROOT, blocks
from tests.e2e.harness import STEADY
from tests.e2e.proxies import find_program, is_listening, running
from tests.support.programs import run_program

HEADERS = {"Content-Type": "application/json", "Idempotency-Key": "0123456789abcdef"}


class WebCluster(LocalCluster):
    def __init__(self, program, directory, flags=()):
        super().__init__(program, directory, flags=flags)
        self.web_ports = dict(zip(self.nodes, free_ports(3), strict=True))
        self.http_ports = dict(zip(self.nodes, free_ports(3), strict=True))

    def command(self, node):
        web, http = self.web_ports[node.name], self.http_ports[node.name]
        return [*super().command(node), f"--web_port={web}", f"--http_address=127.0.0.1:{http}"]


@pytest.fixture
def cluster(tmp_path):
    # A busy machine must not exhaust the grace period.
    program = tmp_path / "no_drain_timeout.py"
    program.write_text("import server\nserver.DRAIN_TIMEOUT = None\nserver.main()")
    shutil.copytree(ROOT / "examples/sqlite_http", tmp_path, dirs_exist_ok=True)
    with WebCluster(program, tmp_path / "nodes") as cluster:
        yield cluster


@pytest.fixture
def proxy(cluster, tmp_path):
    (port,) = free_ports(1)
    file = tmp_path / "haproxy.cfg"
    text = file.read_text().replace(":8000", f":{port}")
    for number, name in enumerate(cluster.nodes, 1):
        ports = f":{cluster.web_ports[name]} port {cluster.http_ports[name]}"
        text = text.replace(f":800{number} port 808{number}", ports)
    file.write_text(text)
    with running([find_program("haproxy"), "-n", "100", "-f", file], cluster, port):
        yield port


def credentials(name):
    return json.dumps({"name": name, "password": "secret"}).encode()


def post(port, path, name, headers=HEADERS):
    with closing(HTTPConnection("127.0.0.1", port, WAIT_TIMEOUT)) as connection:
        connection.request("POST", path, credentials(name), headers)
        response = connection.getresponse()
        return response.status, response.read()


def test_a_request_survives_a_graceful_stop_and_its_retry_is_deduplicated(cluster, proxy):
    def retry(*request):
        def attempt():
            status, body = post(proxy, *request)
            return None if status in (502, 503, 504) else (status, json.loads(body))

        return cluster.wait_for(attempt, "the leader answers")

    assert retry("/accounts", "ada") == (201, {"id": 1})
    assert retry("/accounts", "ada", HEADERS | {"Idempotency-Key": "a-different-request"})[0] == 409
    assert retry("/accounts", "ada", {"Content-Type": "application/json"})[0] == 422
    leader = cluster.leader()
    for follower in cluster.nodes.keys() - {leader}:
        assert post(cluster.web_ports[follower], "/login", "ada")[0] == 503

    process, port, body = cluster.nodes[leader].process, cluster.web_ports[leader], credentials("bob")
    with closing(HTTPConnection("127.0.0.1", port, WAIT_TIMEOUT)) as connection:
        connection.request("POST", "/accounts", None, HEADERS | {"Content-Length": len(body), "Expect": "100-continue"})
        assert b"100 Continue" in connection.sock.recv(1024)  # The request is now in flight.
        process.send_signal(signal.SIGTERM)
        cluster.wait_for(lambda: not is_listening(port), "the web port closes")
        connection.send(body)
        assert connection.getresponse().status == 201
    assert process.wait(WAIT_TIMEOUT) == 0

    assert retry("/accounts", "bob") == (201, {"id": 2})
    assert retry("/login", "ada") == (200, {"id": 1})
    cluster.kill(cluster.leader())
    cluster.wait_for(lambda: post(proxy, "/login", "ada")[0] == 503, "HAProxy reports the lost quorum")


def test_a_body_is_limited_by_the_bytes_that_arrive(cluster):
    port, small = cluster.web_ports[cluster.leader()], credentials("ada")
    large = small + b" " * 70_000
    for body, status in (iter([small[:5], small[5:]]), 201), (large, 413), (iter([small, b" " * 70_000]), 413):
        with closing(HTTPConnection("127.0.0.1", port, WAIT_TIMEOUT)) as connection:
            connection.request("POST", "/accounts", body, HEADERS)
            assert connection.getresponse().status == status


@pytest.fixture
def flask_cluster(tmp_path):
    """Runs the example with the changes of the manual's section "Blocking frameworks"."""
    (recipe,) = [block for block in blocks("docs/services/http.md", "python") if "import flask" in block]
    program = shutil.copytree(ROOT / "examples/sqlite_http", tmp_path / "copy") / "server.py"
    text = program.read_text().replace("uvicorn.Config(app,", 'uvicorn.Config(app, interface="wsgi",')
    program.write_text(text[: text.index("app = FastAPI(")] + recipe + text[text.index("class WebServer") :])
    with WebCluster(program, tmp_path / "nodes", STEADY) as cluster:
        yield cluster


def test_the_threads_of_flask_read_and_write(flask_cluster):
    def log_in(node, password):
        with closing(HTTPConnection("127.0.0.1", flask_cluster.web_ports[node], WAIT_TIMEOUT)) as connection:
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
            connection.request("POST", "/login", f"name=ada&password={password}", headers)
            return connection.getresponse().status

    insert = f"INSERT INTO accounts VALUES (1, 'ada', x'', x'{hash_password('secret', b'').hex()}', 0)"
    command = ("sql", "--write", insert)
    inserted = run_program("raftadmin", "--leader", flask_cluster.addresses, *command)
    assert inserted.returncode == 0, inserted.stderr
    leader = flask_cluster.leader()
    assert log_in(leader, "secret") == 200
    assert log_in(leader, "x" * 70_000) == 413
    with ThreadPoolExecutor(MAX_FAILURES) as pool:
        attempts = [pool.submit(log_in, leader, "typo") for _ in range(MAX_FAILURES)]
        assert {attempt.result() for attempt in attempts} == {401}

    process = flask_cluster.nodes[leader].process
    process.send_signal(signal.SIGTERM)
    assert process.wait(WAIT_TIMEOUT) == 0
    successor = flask_cluster.leader()
    (follower,) = flask_cluster.nodes.keys() - {leader, successor}
    assert log_in(successor, "secret") == 401  # Every failure was replicated, so the account is locked.
    assert log_in(follower, "secret") == 503
