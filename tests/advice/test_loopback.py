"""A loopback address is caught if a member cannot use it, and only then (R21). The machines are network namespaces."""

import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from tests.support.example_cluster import program
from tests.support.privileges import probe
from tests.support.timing import WAIT_TIMEOUT

UNSHARE = ["unshare", "--map-root-user", "--net"]

HOLD = ["sh", "-c", "echo ready && exec sleep 300"]
"""Keeps a namespace alive."""

A, B = "192.0.2.1:50051", "192.0.2.2:50051"
LOCAL = "localhost:50051"

FORWARDER = """
import asyncio, sys

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def forward(reader, writer):
    other_reader, other_writer = await asyncio.open_connection(*sys.argv[2].split(":"))
    await asyncio.gather(copy(reader, other_writer), copy(other_reader, writer))

async def main():
    server = await asyncio.start_server(forward, *sys.argv[1].split(":"))
    print("ready", flush=True)
    await server.serve_forever()

asyncio.run(main())
"""


def wait_for(condition):
    deadline = time.monotonic() + 2 * WAIT_TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result


class Network:
    """The machines 1 and 2, at 192.0.2.1 and 192.0.2.2."""

    def __init__(self, directory, stack):
        self._directory, self._stack = directory, stack
        self.nodes = {}
        self._holders = {1: self.spawn([*UNSHARE, *HOLD]).pid}
        self._holders[2] = self.spawn([*self.on(1), "unshare", "--net", *HOLD]).pid
        self._ip(1, f"link add eth0 type veth peer name eth0 netns {self._holders[2]}")
        for each in self._holders:
            self._ip(each, "link set lo up", f"address add 192.0.2.{each}/24 dev eth0", "link set eth0 up")

    def on(self, machine):
        return ["nsenter", "--preserve-credentials", "--user", "--net", f"--target={self._holders[machine]}"]

    def _ip(self, machine, *commands):
        for command in commands:
            subprocess.run([*self.on(machine), "ip", *command.split()], check=True)

    def _launch(self, command, **streams):
        process = self._stack.enter_context(subprocess.Popen(command, **streams))
        self._stack.callback(process.kill)
        return process

    def spawn(self, command):
        process = self._launch(command, stdout=subprocess.PIPE)
        assert process.stdout.readline() == b"ready\n"
        return process

    def start(self, machine, name, address, *flags):
        """Starts a node that listens on all interfaces, and waits until it answers."""
        port = address.rpartition(":")[2]
        options = f"--raft_id={name} --address={address} --listen=0.0.0.0:{port} --tls_mode=off".split()
        command = [*self.on(machine), *program("raft_example"), f"--raft_data_dir={self._directory}", *options, *flags]
        with (self._directory / f"{name}.log").open("ab") as log:
            self.nodes[name] = self._launch(command, stdout=log, stderr=log)
        wait_for(lambda: self.admin(f"192.0.2.{machine}:{port}", "state")[0] == 0)

    def stop(self, name):
        self.nodes[name].terminate()
        self.nodes[name].wait(WAIT_TIMEOUT)

    def admin(self, *arguments):
        command = [*self.on(1), *program("raftadmin"), *arguments]
        result = subprocess.run(command, capture_output=True, text=True, timeout=2 * WAIT_TIMEOUT, check=False)
        return result.returncode, result.stdout + result.stderr

    def wait_for_log(self, name, text):
        wait_for(lambda: text in (self._directory / f"{name}.log").read_text())

    def wait_for_verdict(self, target, pattern):
        return wait_for(lambda: re.search(f".*{pattern}.*", self.admin(target, "status")[1].partition("\n")[0]))[0]

    def bootstrap(self, address):
        self.start(1, "a", address, "--raft_bootstrap")
        self.wait_for_verdict(A, "healthy")

    def correct_first_node(self, advice):
        """Follows the advice, and replaces only its placeholders."""
        advice = advice.replace("HOST", "192.0.2.1").replace("TARGET", f"{A},{B}")
        address, command = re.search(r"restart a with .*? address (\S+), .* raftadmin (.*? 0)\b", advice).groups()
        self.stop("a")
        self.start(1, "a", address)
        wait_for(lambda: self.admin(*shlex.split(command))[0] == 0)


@pytest.fixture
def network(tmp_path):
    probe("connect network namespaces", "ip link add one type veth peer name two", UNSHARE)
    with ExitStack() as stack:
        yield Network(tmp_path, stack)


@pytest.mark.parametrize(
    ("first", "command", "second", "cause"),
    [
        (LOCAL, "add_voter", B, "b answers there"),
        ("[::1]:50051", "add_nonvoter", B, "b answers there"),
        ("127.0.0.1:50051", "add_voter", "192.0.2.2:50052", "Connection refused"),
    ],
)
def test_a_node_on_another_machine_is_rejected_until_the_address_is_corrected(network, first, command, second, cause):
    network.bootstrap(first)
    network.start(2, "b", second)
    code, error = network.admin(A, command, "b", second, "0")
    assert code == 1
    assert f"b cannot reach a at the loopback address {first} ({cause})" in error
    assert second not in network.admin(A, "get_configuration")[1]
    network.correct_first_node(error)
    assert network.admin(A, command, "b", second, "0")[0] == 0
    network.wait_for_verdict(second, "healthy")


def test_a_loopback_node_is_rejected_by_a_cluster_across_machines(network):
    network.bootstrap(A)
    network.start(2, "b", B, f"--join={A}")
    wait_for(lambda: B in network.admin(A, "get_configuration")[1])
    network.start(1, "c", "localhost:50053")
    code, error = network.admin(A, "add_voter", "c", "localhost:50053", "0")
    assert code == 1
    assert "b cannot reach c at the loopback address" in error


@pytest.mark.parametrize(
    ("first", "second", "cause"),
    [(LOCAL, B, "the leader has the loopback address"), (A, "localhost:50052", "this node has the loopback address")],
)
def test_a_failed_join_names_the_loopback_address(network, first, second, cause):
    network.bootstrap(first)
    network.start(2, "b", second, f"--join={A}")
    network.wait_for_log("b", cause)


def test_the_status_fails_if_peers_have_formed_such_a_cluster(network):
    first, second = "127.0.0.1:50051", "192.0.2.2:50052"
    network.start(1, "a", first, f"--peers={first},{second}")
    network.start(2, "b", second, f"--peers={first},{second}")
    verdict = network.wait_for_verdict(A, "b cannot reach a at the loopback address")
    assert verdict.startswith("degraded")
    network.wait_for_verdict(second, "a has the loopback address .*: if it runs on a different machine than b, restart")
    network.correct_first_node(verdict)
    network.wait_for_verdict(second, "healthy")


def test_a_forwarded_port_makes_a_loopback_address_work(network):
    network.bootstrap(LOCAL)
    network.spawn([*network.on(2), sys.executable, "-c", FORWARDER, "127.0.0.1:50051", A])
    network.start(2, "b", "192.0.2.2:50052")
    assert network.admin(A, "add_voter", "b", "192.0.2.2:50052", "0")[0] == 0
    network.wait_for_verdict("192.0.2.2:50052", "healthy")


def test_one_machine_may_mix_addresses_even_while_a_loopback_member_is_down(network):
    network.bootstrap(LOCAL)
    for name, address in ("b", "localhost:50052"), ("c", "192.0.2.1:50053"):
        network.start(1, name, address)
        assert network.admin(A, "add_voter", name, address, "0")[0] == 0
    network.wait_for_verdict(A, "healthy")
    network.stop("b")
    network.start(1, "d", "192.0.2.1:50054")
    assert network.admin(A, "add_nonvoter", "d", "192.0.2.1:50054", "0")[0] == 0
    assert "loopback" not in network.wait_for_verdict(A, "b .*unreachable")
