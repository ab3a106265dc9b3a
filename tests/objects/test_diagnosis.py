"""Without a leader, errors say which nodes are missing, and what the others wait for."""

import re
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from examples.classes.counter import Counter
from pyraft_lite import OutcomeUnknownError, call_timeout
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.support.timing import growing_timeouts


@pytest.fixture
def addresses() -> list[str]:
    return sorted(f"127.0.0.1:{port}" for port in free_ports(3))


def fails_with(expected: str, call: Callable[[float], object]) -> None:
    """Repeats a call with longer timeouts until the client has heard enough to give the expected reason."""
    for timeout in growing_timeouts(0.1):
        with call_timeout(timeout), pytest.raises((TimeoutError, OutcomeUnknownError)) as raised:
            call(timeout)
        print(raised.value)
        if re.search(expected, str(raised.value)):
            return


@pytest.mark.parametrize("is_inside", [True, False])
def test_a_lone_node_names_the_missing_ones(is_inside: bool, addresses: list[str], tmp_path: Path) -> None:
    a, b, c = addresses
    expected = f"1 of 3 nodes answers; {b} and {c} refuse connections; {a} reports: waiting for the listed nodes$"
    with ExitStack() as stack:
        counter = stack.enter_context(connection := Counter.node(a, data=tmp_path, peers=addresses))
        if not is_inside:
            counter = stack.enter_context(connection := Counter.connect(addresses))
        for call in (lambda _: counter.add(), lambda _: counter.read(), connection.wait_ready):
            fails_with(expected, call)


def test_a_client_of_one_node_learns_what_it_waits_for(addresses: list[str], tmp_path: Path) -> None:
    a, b, c = addresses
    with Counter.node(a, data=tmp_path, peers=addresses), Counter.connect(a) as counter:
        fails_with(f"{a} reports: waiting for the listed nodes: {b} does not answer.*{c}", lambda _: counter.add())


def test_different_lists_of_peers_are_named(addresses: list[str], tmp_path: Path) -> None:
    a, b, _ = addresses
    with Counter.node(a, data=tmp_path / "a", peers=[b]) as counter:
        fails_with(f"{b} refuses connections", lambda _: counter.add())
        with Counter.node(b, data=tmp_path / "b", peers=addresses):
            fails_with(f"2 of 2 nodes answer; .*{b} was started with a different list", lambda _: counter.add())


def test_a_lost_quorum_names_members_that_the_client_was_not_given(tmp_path: Path) -> None:
    with LocalCluster(Counter, tmp_path) as cluster, Counter.connect(cluster.nodes["a"].address) as counter:
        counter.add()
        cluster.kill("b")
        cluster.kill("c")
        b, c = sorted(cluster.nodes[name].address for name in "bc")
        for call in (lambda _: counter.add(), lambda _: counter.read()):
            fails_with(f"1 of 3 nodes answers; {b} and {c} refuse connections", call)


def test_a_watch_names_each_node_with_its_reason(addresses: list[str]) -> None:
    unknown = f"{'x' * 64}.test:1"  # The label is too long, so no name server is asked.
    with Counter.connect([addresses[0], unknown]) as counter:
        expected = f"0 of 2 nodes answer; {addresses[0]} refuses connections; {unknown}: no such host$"
        fails_with(expected, lambda _: next(counter.watch(Counter.read)))
