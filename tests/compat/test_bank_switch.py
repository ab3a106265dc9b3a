"""The bank of 0.21.0, which stores request ids itself, switches to ``Deduplicated`` by the steps of the manual."""

import pytest

from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import PATIENT, sources_of
from tests.compat.test_service_upgrade import on_sources
from tests.e2e.sqlite_kv import admin
from tests.e2e.test_deduplicated import BANK, balance, deposit
from tests.e2e.test_sqlite_ledger import wait_until_verified

pytestmark = pytest.mark.timeout(300)


def test_the_switch_keeps_the_balances(tmp_path):
    sources = sources_of("df5ad7c", tmp_path, "examples/memory_bank")
    old = on_sources(sources, sources.parent / "examples/memory_bank/server.py")
    with LocalCluster(old, tmp_path / "nodes", flags=PATIENT) as cluster:
        assert deposit(cluster, 1) == 100
        cluster.wait_until_equal()
        for name in cluster.nodes:
            cluster.operate(name, "Snapshot")
        # Without the second snapshot, the new bank would replay this retry without its first attempt.
        assert [deposit(cluster, 1), deposit(cluster, 2), deposit(cluster, 3, "bob")] == [100, 200, 100]

        cluster.wait_until_equal()
        for node in cluster.nodes.values():
            assert admin(node.address, "snapshot").returncode == 0
        cluster.kind = BANK / "server.py"
        for name in cluster.nodes:
            cluster.stop(name)
            cluster.start(name)

        assert [balance(cluster, account) for account in ("ada", "bob")] == [200, 100]
        assert deposit(cluster, 4) == deposit(cluster, 4) == balance(cluster) == 300
        wait_until_verified(cluster)
