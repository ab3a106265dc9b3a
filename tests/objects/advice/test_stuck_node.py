"""The status of a node that is stuck in a method of its class leads to a runbook."""

import re
import threading
from dataclasses import dataclass
from pathlib import Path

import pytest

from pyraft_lite import OutcomeUnknownError, Replicated, command
from pyraft_lite.testing import LocalCluster
from tests.support.programs import run_program


@dataclass
class Blocking(Replicated):
    @command
    def block(self) -> None:
        threading.Event().wait()


def test_the_status_of_a_stuck_node_names_the_method_and_a_runbook(tmp_path):
    with LocalCluster(Blocking, tmp_path, size=1) as cluster:
        with Blocking.connect(cluster.addresses, timeout=1.5) as client:
            cluster.leader()
            with pytest.raises(OutcomeUnknownError):
                client.block()
        advice = r'unavailable: \S+ has been running block for \d+ s; .*"(.*?)"'
        found = cluster.wait_for(
            lambda: re.search(advice, run_program("raftadmin", cluster.addresses, "status").stdout), "it is stuck"
        )
        assert f"## {found[1]}\n" in (Path(__file__).parents[3] / "docs/runbooks.md").read_text()
