"""Data moves between the lowest and the newest versions of the dependencies, in both directions.

``.ci/run lowest`` runs these tests on the lowest versions, and names an interpreter with the newest in NEWEST_PYTHON.
"""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from pyraft_lite.admin import raftadmin
from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import NEWEST_PYTHON, PATIENT, MixedCluster
from tests.compat.orders import Order, Shop
from tests.compat.recorded import export_history
from tests.compat.stored_values import check_exchange
from tests.compat.values import MAKERS, checksums
from tests.docs.walk_through import ROOT

pytestmark = pytest.mark.skipif(not NEWEST_PYTHON, reason="needs two environments: run .ci/run lowest")

REPLAY = """
import sys
from pyraft_lite.testing import check_replay
from tests.compat.orders import Shop
report = check_replay(Shop, sys.argv[1])
print(report.commands, report.unknown, report.unverified)
"""


def run(python, program, *arguments):
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.check_output([python, "-c", program, *arguments], env=environment)


class TwoEnvironments(MixedCluster):
    """The nodes in ``old`` have the lowest versions."""

    def command(self, node):
        python, flag, program, *arguments = LocalCluster.command(self, node)
        if node.name not in self.old:
            assert f"sys.path = {sys.path}" in program
            python, program = NEWEST_PYTHON, program.replace(f"sys.path = {sys.path}", f"sys.path += {[str(ROOT)]}")
        return [python, flag, program, *arguments]


def test_nodes_of_a_mixed_cluster_agree_and_swap_their_versions(tmp_path):
    orders = {}
    cluster = TwoEnvironments(tmp_path / "nodes", ROOT / "src", Shop)
    cluster.old = {"a"}
    cluster.flags += PATIENT

    def write_on_each_leader():
        for name in cluster.nodes:
            cluster.lead(name)
            assert shop.placed() == (orders, len(orders))
            order = Order(name=str(len(orders)))
            orders[shop.place(order)] = order
        verify = cluster.addresses, "verify"
        cluster.wait_for(lambda: CliRunner().invoke(raftadmin.main, verify).exit_code == 0, "the digests are equal")

    with cluster, Shop.connect(cluster.addresses, 60) as shop:
        write_on_each_leader()
        for name in cluster.nodes:
            cluster.operate(name, "Snapshot")
        write_on_each_leader()
        cluster.old = {"b"}
        for name in cluster.nodes:
            cluster.stop(name)
        for name in cluster.nodes:
            cluster.start(name)
        write_on_each_leader()
        export_history(cluster, tmp_path / "export")
    for node in cluster.nodes.values():  # A repair would hide a difference.
        assert "diverge" not in node.log.read_text()
    for python in (sys.executable, NEWEST_PYTHON):
        assert run(python, REPLAY, tmp_path / "export") == b"6 0 0\n"


def test_everyday_values_keep_their_snapshots_and_digests():
    check_exchange(NEWEST_PYTHON, ROOT)


def test_calls_have_the_same_encodings():
    program = "from tests.compat.values import *; print(json.dumps([*map(checksums, MAKERS)]))"
    assert json.loads(run(NEWEST_PYTHON, program)) == [*map(checksums, MAKERS)]
