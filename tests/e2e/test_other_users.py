"""Without TLS, a node serves only its own user and root, and sends its data only to their nodes."""

import re
import socket
import subprocess
import sys

import pytest
from h2.connection import H2Connection

from grpc_lite import local_users
from grpc_lite.server.engines import ENGINES
from pyraft_lite.admin.secret import write_secret
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.e2e.harness import add_word, get_words
from tests.e2e.proxies import Nginx
from tests.support.example_cluster import ExampleCluster, program
from tests.support.programs import run_program

OWNER, STRANGER = 4241, 4242

GET_WORDS = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "localhost"),
    (":path", "/Example/GetWords"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
]

CLIENTS = """
import asyncio, sys, grpc
from grpc_health.v1.health_pb2 import HealthCheckRequest
from grpc_health.v1.health_pb2_grpc import HealthStub
from pyraft_lite import LeaderChannel, grpcio_channel
from raftexample.pb.example_pb2 import AddWordRequest
from raftexample.pb.example_pb2_grpc import ExampleStub

async def add(channel):
    try:
        await ExampleStub(channel).AddWord(AddWordRequest(word="stranger"), timeout=100)
    except grpc.RpcError as error:
        print(error.code().name, error.details())

async def main(target):
    async with LeaderChannel(target) as ours, grpcio_channel(target, aio=True) as stock:
        await add(ours)
        await add(stock)
    async with grpc.aio.insecure_channel(target) as plain:
        print((await HealthStub(plain).Check(HealthCheckRequest())).status)

asyncio.run(main(sys.argv[1]))
"""

pytestmark = [
    pytest.mark.usefixtures("may_switch_user"),
    pytest.mark.skipif(bool(local_users.find_obstacle()), reason=local_users.find_obstacle()),
]


def as_user(user):
    """Returns the prefix for a command. It may use the test's files, but its sockets are the user's."""
    capabilities = "+dac_override,+dac_read_search"
    privileges = f"--inh-caps={capabilities}", f"--ambient-caps={capabilities}"
    return ["env", "PYTHONDONTWRITEBYTECODE=1", "setpriv", f"--reuid={user}", "--clear-groups", *privileges]


def run_as(user, *command):
    return subprocess.run([*as_user(user), *command], capture_output=True, text=True, timeout=WAIT_TIMEOUT)


class Cluster(ExampleCluster):
    """Its nodes run as ``OWNER``, except for those in ``strangers``."""

    strangers = ()

    def command(self, node):
        return [*as_user(STRANGER if node.name in self.strangers else OWNER), *super().command(node)]


def assert_explains(text):
    for part in ("a different user", "RAFT_TLS_SECRET_FILE", "--tls_mode=off"):
        assert part in text


@pytest.mark.essential
@pytest.mark.parametrize("engine", ENGINES)
def test_the_clients_of_a_different_user_fail_at_once(tmp_path, engine):
    with Cluster(tmp_path, ["nodeA"], [f"--grpc_engine={engine}"]) as cluster:
        cluster.form()
        *errors, health = run_as(STRANGER, sys.executable, "-c", CLIENTS, cluster.target).stdout.splitlines()
        assert [each.split()[0] for each in errors] == ["PERMISSION_DENIED"] * 2
        for each in errors:
            assert_explains(each)
        assert health == "1"
        log = cluster.nodes["nodeA"].log.read_text()
        assert_explains(log)
        assert re.search(r"rejected a call of a different user from \S+ port \d+ to '/[\w.]+/\w+'", log)

        assert run_as(OWNER, *program("raftadmin"), "--leader", cluster.target, "barrier").returncode == 0
        add_word(cluster, "nodeA", "root")
        assert [each for each in get_words(cluster, "nodeA").best_words if each] == ["root"]


@pytest.mark.parametrize("engine", ENGINES)
def test_a_client_that_disconnects_before_its_calls_start_leaves_no_trace(tmp_path, engine):
    with ExampleCluster(tmp_path, ["nodeA"], [f"--grpc_engine={engine}"]) as cluster:
        cluster.form()
        host, port = cluster.nodes["nodeA"].address.split(":")
        for number in range(100):
            client = H2Connection()
            client.initiate_connection()
            for stream in range(1, 40, 2):
                client.send_headers(stream, GET_WORDS)
                client.send_data(stream, bytes(5), end_stream=True)
            with socket.create_connection((host, int(port))) as connection:
                if number % 2:
                    connection.sendall(client.data_to_send(24 + 9 + 6 * len(client.local_settings)))
                    connection.recv(1000)
                connection.sendall(client.data_to_send())
            get_words(cluster, "nodeA")
        log = cluster.nodes["nodeA"].log.read_text()
    assert "different user" not in log
    assert "Traceback" not in log


def test_the_commands_of_a_different_user_fail_at_once(tmp_path):
    with Cluster(tmp_path, ["nodeA", "nodeB"]) as cluster:
        cluster.form()
        admin = [*program("raftadmin"), "--timeout=1000"]
        for command in (
            [*admin, cluster.nodes["nodeB"].address, "state"],
            [*admin, "--leader", cluster.target, "barrier"],
            [*admin, cluster.target, "status"],
            [*admin, cluster.target, "backup", tmp_path / "backup"],
            [*admin, cluster.target, "sql", "SELECT 1"],
            [*program("hammer"), "--target", cluster.target, "--timeout=1000"],
        ):
            result = run_as(STRANGER, *command)
            assert result.returncode
            assert_explains(" ".join((result.stdout + result.stderr).split()))
        assert not (tmp_path / "backup").exists()


def test_hammer_prints_the_refusal_once_and_without_a_hint(tmp_path):
    with Cluster(tmp_path, ["nodeA"]) as cluster:
        cluster.form()
        for flags in ([], ["--mode=stream"], ["--duration=1"]):
            errors = run_as(STRANGER, *program("hammer"), "--target", cluster.target, *flags).stderr
            assert errors.count(local_users.RULE) == 1, errors
            assert "hint" not in errors


@pytest.mark.parametrize("remedy", ["secret", "plaintext"])
def test_either_remedy_admits_a_different_user(tmp_path, monkeypatch, remedy):
    if remedy == "secret":
        write_secret(tmp_path / "secret")
        monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "secret"))
    with Cluster(tmp_path, ["nodeA"], ["--tls_mode=off"] * (remedy == "plaintext")) as cluster:
        cluster.form()
        assert run_as(STRANGER, *program("raftadmin"), "--leader", cluster.target, "barrier").returncode == 0


@pytest.mark.parametrize(("flags", "is_served"), [([], False), (["--tls_mode=off"], True)])
def test_a_proxy_under_its_own_account_needs_a_remedy(tmp_path, flags, is_served):
    with Cluster(tmp_path, ["nodeA"], flags) as cluster:
        cluster.form()
        nginx = Nginx(cluster, tmp_path)
        nginx.keeps_user = False
        with nginx.run():
            result = run_program("raftadmin", nginx.addresses, "state")
    assert (result.returncode == 0) == is_served
    assert ("--tls_mode=off" not in result.stderr) == is_served


@pytest.mark.essential
def test_a_leader_sends_nothing_to_a_different_user_at_a_members_port(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.form()
        add_word(cluster, cluster.leader(), "private")
        cluster.stop("nodeC")
        (tmp_path / "nodeC").rename(tmp_path / "saved")
        cluster.strangers = ["nodeC"]
        cluster.start("nodeC", "--tls_mode=off")
        log = cluster.nodes[cluster.leader()].log
        cluster.wait_for(lambda: "a different user listens there" in log.read_text(), "the leader refuses to connect")
        status = run_program("raftadmin", cluster.nodes["nodeA"].address, "status").stdout
        assert_explains(" ".join(status.split()))
        assert cluster.applied_index("nodeC") == 0


def without_netlink(error):
    """Returns the start of a script in which netlink fails, as in ``"EPERM"`` or ``"EPERM from send"``."""
    name, _, step = error.partition(" from ")
    return f"""
import errno, runpy, socket, sys

def deny(family):
    if family == socket.AF_NETLINK:
        raise OSError(errno.{name}, "{error}")

if "{step}" == "send":
    socket.socket.send = lambda self, *data: deny(self.family) or socket.SocketType.send(self, *data)
else:
    sys.addaudithook(lambda event, arguments: event == "socket.__new__" and deny(arguments[1]))
"""


def sandboxed(name, error):
    return [
        sys.executable,
        "-c",
        f"{without_netlink(error)}runpy.run_module({program(name)[-1]!r}, run_name='__main__')",
    ]


class Sandboxed(ExampleCluster):
    error = "EAFNOSUPPORT"

    def command(self, node):
        return [*sandboxed("raft_example", self.error), *super().command(node)[len(program("raft_example")) :]]


def test_a_node_whose_kernel_cannot_tell_users_apart_warns_and_serves(tmp_path):
    with Sandboxed(tmp_path, ["nodeA"]) as cluster:
        cluster.error = "EPROTONOSUPPORT"  # As in gVisor.
        cluster.form()
        assert run_as(STRANGER, *program("raftadmin"), "--leader", cluster.target, "barrier").returncode == 0
        assert cluster.nodes["nodeA"].log.read_text().count("cannot tell this machine's users apart") == 1


@pytest.mark.essential
@pytest.mark.parametrize("error", ["EAFNOSUPPORT", "EPERM", "EACCES", "EACCES from send"])
def test_a_node_that_is_denied_netlink_exits_with_its_remedies(tmp_path, error):
    with Sandboxed(tmp_path, ["nodeA"]) as cluster:
        cluster.error, node = error, cluster.nodes["nodeA"]
        cluster.launch("nodeA", "--raft_bootstrap")
        assert node.process.wait(WAIT_TIMEOUT) == 1
    [line] = node.log.read_text().splitlines()
    for part in (error, "AF_NETLINK", "RAFT_TLS_SECRET_FILE", "--tls_mode=off"):
        assert part in line
    assert [*tmp_path.iterdir()] == [node.log]


@pytest.mark.parametrize("remedy", ["secret", "plaintext"])
def test_with_either_remedy_neither_nodes_nor_clients_need_netlink(tmp_path, monkeypatch, remedy):
    if remedy == "secret":
        write_secret(tmp_path / "secret")
        monkeypatch.setenv("RAFT_TLS_SECRET_FILE", str(tmp_path / "secret"))
    with Sandboxed(tmp_path, ["nodeA"], ["--tls_mode=off"] * (remedy == "plaintext")) as cluster:
        cluster.form()
        assert run_as(0, *sandboxed("raftadmin", "EPERM"), "--leader", cluster.target, "barrier").returncode == 0
