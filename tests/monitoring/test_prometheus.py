"""Prometheus reads the metrics of a cluster, runs the queries of the dashboard, and raises the alerts."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import grpc
import pytest

from pyraft_lite import grpcio_channel
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import free_ports
from tests.docs.walk_through import ROOT
from tests.e2e.harness import FLAGS, Cluster, Writers, add_word
from tests.e2e.test_http import get
from tests.support.certificates import Authority

MONITORING = ROOT / "docs/monitoring"

NODES = ("a", "b", "c")

PANELS = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
SQLITE_ROW = [panel["title"] for panel in PANELS].index("SQLite")


@contextmanager
def prometheus(directory: Path, nodes: list[str]) -> Iterator[str]:
    """Runs Prometheus, which reads the metrics of nodes and raises alerts without delay. Yields its address."""
    rules = re.sub(r" +for: .*\n", "", (MONITORING / "alerts.yml").read_text())
    (directory / "alerts.yml").write_text(rules)
    interval = "200ms"
    (directory / "prometheus.yml").write_text(
        json.dumps(  # Which is YAML, too.
            {
                "global": {"scrape_interval": interval, "scrape_timeout": interval, "evaluation_interval": interval},
                "rule_files": ["alerts.yml"],
                "scrape_configs": [{"job_name": "raft", "static_configs": [{"targets": nodes}]}],
            }
        )
    )
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = ("--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}")
    with (directory / "prometheus.log").open("w") as log:
        process = subprocess.Popen(["prometheus", *flags], cwd=directory, stderr=log)
    try:
        yield address
    finally:
        process.kill()
        process.wait()


def ask(address: str, path: str) -> Any:
    return json.loads(get(address, f"/api/v1/{path}")[1])["data"]


def check_panels(panels, cluster, address, node):
    def has_data(query: str) -> bool:
        query = query.replace("$job", "raft").replace("$__rate_interval", "10s")
        with suppress(OSError, ValueError):  # Prometheus is still starting.
            return any(each["value"][1] != "NaN" for each in ask(address, f"query?query={quote(query)}")["result"])
        return False

    for query in [target["expr"] for panel in panels for target in panel.get("targets", ())]:
        cluster.wait_for(partial(has_data, query), f"there is data for {query}")
    lint = ["promtool", "check", "metrics"]
    checked = subprocess.run(lint, input=get(node, "/metrics")[1], capture_output=True, text=True)
    assert (checked.returncode, checked.stderr) == (0, "")


def test_the_dashboard_shows_a_database(tmp_path):
    http = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = LocalCluster(ROOT / "examples/sqlite_kv/server.py", tmp_path, 1, flags=["--token=t"])
    cluster.flags += ("--http_address", http)
    with cluster, prometheus(tmp_path, [http]) as address:
        check_panels(PANELS[SQLITE_ROW:], cluster, address, http)


def test_dashboard_and_alerts_work_with_a_real_cluster(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("node")
    tls = f"--tls_mode allow --tls_cert {certificate} --tls_key {key} --tls_ca {authority.file}".split()
    http = {name: f"127.0.0.1:{port}" for name, port in zip(NODES, free_ports(len(NODES)), strict=True)}

    with Cluster(tmp_path, NODES, (*FLAGS, *tls, "--trailing_logs", "1")) as cluster:
        cluster.start("a", "--raft_bootstrap", "--http_address", http["a"])
        cluster.leader()
        cluster.operate("a", "Snapshot")
        with prometheus(tmp_path, [*http.values()]) as address, Writers(cluster, 1):
            for name in ("b", "c"):
                cluster.start(name, "--http_address", http[name])
                cluster.operate("a", "AddVoter", id=name, address=cluster.nodes[name].address)
            with pytest.raises(grpc.RpcError):
                add_word(cluster, "b", "refused")

            check_panels(PANELS[:SQLITE_ROW], cluster, address, http["a"])

            expected = {"RaftNodeDown", "RaftQuorumAtRisk"}

            def find_alerts() -> set[str]:
                return expected & {alert["labels"]["alertname"] for alert in ask(address, "alerts")["alerts"]}

            cluster.wait_for(lambda: not find_alerts(), "the alerts of the start have ended")
            cluster.kill("a")
            cluster.wait_for(lambda: find_alerts() == expected, "the alerts are raised")


FAILING_SHOP = """
import sys
sys.path.insert(0, {example!r})
import server

server.restock = lambda db, delivery: db.execute("INSERT INTO stokc VALUES (1)")
server.main()
"""


def test_a_method_with_a_typo_raises_an_alert_and_a_failover_does_not(tmp_path):
    (program := tmp_path / "failing_shop.py").write_text(
        FAILING_SHOP.format(example=str(ROOT / "examples/sqlite_shop"))
    )
    http = {name: f"127.0.0.1:{port}" for name, port in zip(NODES, free_ports(len(NODES)), strict=True)}

    class Monitored(LocalCluster):
        def command(self, node):
            return [*super().command(node), "--http_address", http[node.name]]

    with (
        Monitored(program, tmp_path / "nodes") as cluster,
        prometheus(tmp_path, [*http.values()]) as address,
        grpcio_channel(cluster.addresses, request_ids=True) as channel,
    ):

        def find_alerts():
            channel.unary_unary("/shop.v1.Shop/GetStock")(b"", timeout=60)
            with pytest.raises(grpc.RpcError, match="UNKNOWN"):
                channel.unary_unary("/shop.v1.Shop/Restock")(b"\x0a\x01a\x10\x01", timeout=60)
            with suppress(OSError, ValueError):  # Prometheus is still starting.
                return [(x["labels"]["alertname"], x["labels"].get("method")) for x in ask(address, "alerts")["alerts"]]
            return []

        expected = "RaftMethodFails", "/shop.v1.Shop/Restock"
        cluster.wait_for(lambda: expected in find_alerts(), "the alert is raised")
        cluster.kill(cluster.leader())
        cluster.wait_for(lambda: ("RaftQuorumAtRisk", None) in find_alerts(), "Prometheus has seen the new leader")
        assert [each for each in find_alerts() if each[1]] == [expected]


def test_alerts_wait_until_a_problem_lasts() -> None:
    command = ["promtool", "test", "rules", "tests/monitoring/alerts.yml"]
    checked = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout
