"""The benchmark's network workload, and the simulated network that it runs on."""

import os
import socket
import subprocess
import sys
import time
from functools import partial

import pytest

from bench.systems.clusters import BenchCluster
from bench.systems.simulated_network import Link, SimulatedNetwork, why_unavailable
from bench.workloads.network import SYSTEMS, network
from tests.interop.mixed_cluster import ROOT
from tests.support.privileges import skip_or_fail


@pytest.fixture
def privileges():
    """Skips the test without the privileges, and checks that the test's thread keeps its network namespace."""
    if reason := why_unavailable():
        skip_or_fail(reason)
    before = os.readlink("/proc/thread-self/ns/net")
    yield
    assert os.readlink("/proc/thread-self/ns/net") == before


@pytest.mark.usefixtures("privileges")
def test_a_link_delays_and_drops_packets():
    udp = partial(socket.socket, type=socket.SOCK_DGRAM)
    with SimulatedNetwork(["a", "b"]) as hosts, hosts.run_on("a", udp) as sender, hosts.run_on("b", udp) as receiver:
        target = (hosts.address("b"), 7000)
        receiver.bind(target)
        receiver.settimeout(10)

        hosts.set_link("b", "a", Link(delay=0.05, mtu=1000))
        began = time.monotonic()
        sender.sendto(bytes(1000), target)
        sender.sendto(b"small", target)
        assert receiver.recv(2000) == b"small"
        assert time.monotonic() - began >= 0.05

        hosts.set_link("a", "b", Link(loss=1))
        sender.sendto(b"lost", target)
        receiver.settimeout(0.2)
        with pytest.raises(TimeoutError):
            receiver.recv(2000)


@pytest.mark.usefixtures("privileges")
@pytest.mark.parametrize("system", SYSTEMS)
def test_every_call_takes_at_least_a_round_trip(system, tmp_path):
    measured = dict(network(system, tmp_path, seconds=1, round_trips_ms=[30]))
    assert len(measured) == 6
    for case, metrics in measured.items():
        assert metrics["write p50 round trips"] >= 1, case
        if system is BenchCluster:
            assert metrics["read p50 round trips"] >= 1, case
        else:
            assert "reads/s" not in metrics


@pytest.mark.parametrize(("others", "code"), [([], 1), (["--only", "streamed"], 0)])
def test_the_workload_is_skipped_without_a_simulated_network(others, code, tmp_path):
    command = [sys.executable, "-m", "bench", "--only", "network", *others, "--rounds", "1", "--output", tmp_path]
    without_ip = os.environ | {"PATH": str(tmp_path)}
    result = subprocess.run(command, cwd=ROOT, env=without_ip, capture_output=True, text=True, check=False)
    assert result.returncode == code, result.stderr
    assert "skipping the network workload: cannot simulate a network" in result.stderr
