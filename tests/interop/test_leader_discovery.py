"""A client in Go finds the leader through the health checks that the manual describes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

from tests.docs.walk_through import ROOT, blocks
from tests.support.example_cluster import ExampleCluster

BUILD = ROOT / "build" / "interop"


@contextmanager
def running(command: list[str]) -> Iterator[Any]:
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True, bufsize=1) as process:
        try:
            yield process
        finally:
            process.kill()


def test_the_documented_service_config_leads_grpc_go_to_the_leader(tmp_path: Path) -> None:
    documented: dict[str, Any] = {}
    (code,) = [block for block in blocks("docs/services/clients.md", "python") if "OPTIONS" in block]
    exec(code, documented)
    config = dict(documented["OPTIONS"])["grpc.service_config"]
    with ExampleCluster(tmp_path) as cluster:
        cluster.form()
        with running([str(BUILD / "bin" / "balanced"), config, *cluster.addresses.split(",")]) as client:

            def calls_only_the_leader() -> bool:
                leader = cluster.nodes[cluster.leader()]
                client.stdin.write("word\n" * 10)
                return {client.stdout.readline().strip() for _ in range(10)} == {leader.address}

            cluster.wait_for(calls_only_the_leader, "the client calls only the leader")
            cluster.operate(cluster.leader(), "LeadershipTransfer")
            cluster.wait_for(calls_only_the_leader, "the client calls only the next leader")
