"""The names, flags, messages, paths and metrics that the previous release's manual documents are still there."""

import sys
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import pytest

from examples.classes.kv_store import KeyValueStore
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.compat.recorded import (
    EXAMPLES,
    SURFACE,
)
from tests.compat.surface import gone, is_kept
from tests.e2e.harness import ALONE
from tests.support.certificates import Authority


def test_nothing_public_is_gone_or_changed() -> None:
    """To break a recorded line on purpose, delete it, and add an upgrade step to the changelog."""
    lost = sorted(gone(SURFACE.read_text().splitlines()))
    if lost:
        pytest.fail("\n".join(lost), pytrace=False)


@pytest.mark.parametrize(
    ("recorded", "today", "kept"),
    [
        ("f(a, b=1, *, c=2)", "f(a, b=1, *, c=2)", True),
        ("f(a, b=1, *, c=2)", "f(a=0, b=1, *, d=3, c=2, **others)", True),
        ("f(*, a, **others)", "f(*, a, b=1, **others)", True),
        ("f(*, a, **others)", "f(*, a, b=1)", False),
        ("f(a, b=1, *, c=2)", "f(a, b=1)", False),
        ("f(a, b=1, *, c=2)", "f(a, b=2, *, c=2)", False),
        ("f(a, b=1, *, c=2)", "f(b=1, a=0, *, c=2)", False),
        ("f(a, b=1, *, c=2)", "f(a, b=1, *, c=2, d)", False),
        ("f(a, b=1, *, c=2)", "g(a, b=1, *, c=2)", False),
        ("f(a, b)", "f(a, b=1, *, c)", False),
        ("f(a, /)", "f(b)", True),
        ("f(a, /)", "f(*, a)", False),
        ("f(a)", "f(a, /)", False),
        ("program --size min 2", "program --size min 1", True),
        ("program --size min 2", "program --size min 3", False),
        ("program --size max 2", "program --size max 3", True),
        ("program --size max 2", "program --size max 1", False),
        ("program --size max 2", "program --size VALUE", True),
        ("program needs ['--a', '--b']", "program needs ['--b']", True),
        ("program needs ['--a']", "program needs ['--a', '--b']", False),
        ("program --flag", "program --other", False),
    ],
)
def test_functions_and_flags_may_accept_more(recorded: str, today: str, kept: bool) -> None:
    assert is_kept(recorded, {today}) == kept


@pytest.mark.parametrize(
    ("program", "kind"),
    [
        pytest.param(KeyValueStore, "class", id="class"),
        pytest.param(KeyValueStore, "tls", id="tls"),
        pytest.param([sys.executable, str(EXAMPLES / "sqlite_shop/server.py")], "sqlite", id="sqlite"),
    ],
)
def test_a_node_serves_the_recorded_paths_and_metrics(program, kind, tmp_path: Path, monkeypatch) -> None:
    recorded = SURFACE.read_text().splitlines()
    metrics = {line.split()[1] for line in recorded if line.startswith("metric ")}
    database_metrics = {name for name in metrics if name.startswith(("raft_database_", "raft_transaction_"))}
    ca_metrics = {name for name in metrics if name.startswith("tls_ca_")}
    expected = {"class": metrics - database_metrics - ca_metrics, "tls": ca_metrics, "sqlite": database_metrics}[kind]
    if kind == "tls":
        monkeypatch.setenv("RAFT_TLS_PEER_NAMES", "127.0.0.1")
        for name, value in Authority(tmp_path).variables("127.0.0.1").items():
            monkeypatch.setenv(name, value)
    (port,) = free_ports(1)
    cluster = LocalCluster(program, tmp_path, size=1)
    cluster.flags = *ALONE, "--http_address", f"127.0.0.1:{port}"
    with cluster:
        cluster.leader()
        lost = []
        for path in (line.removeprefix("http ") for line in recorded if line.startswith("http ")):
            connection = HTTPConnection("127.0.0.1", port, timeout=10)
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                lost.append(path)
            elif path == "/metrics":
                served = response.read().decode()
                lost += [name for name in sorted(expected) if f"\n# TYPE {name} " not in served]
            connection.close()
    assert not lost
