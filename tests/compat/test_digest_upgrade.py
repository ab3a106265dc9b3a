"""A digest that has changed since 0.16.0 raises no false alarm in a rolling upgrade."""

import pytest

from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import sources_of
from tests.compat.test_service_upgrade import on_sources
from tests.compat.test_transaction_upgrade import FLAGS, deploy
from tests.e2e.sqlite_kv import admin
from tests.e2e.sqlite_ledger import call_blocking
from tests.e2e.test_sqlite_ledger import SERVER, wait_until_verified
from tests.sqlite.machine.test_revised_digests import COVERAGE, FILL


@pytest.mark.timeout(300)
def test_the_release_in_the_minority_is_not_compared_on_a_key_named_line(tmp_path):
    legacy = on_sources(sources_of("a4e02b4", tmp_path), SERVER)
    with LocalCluster(legacy, tmp_path / "nodes", flags=FLAGS) as cluster:
        call_blocking(cluster, "submit", COVERAGE, FILL)
        for name in "ab":
            deploy(cluster, SERVER, name)
            cluster.leader()
            cluster.wait_until_equal()
            result = admin(cluster.addresses, "verify")
            assert "so does its digest of the part 'coverage'" in result.stdout + result.stderr
        deploy(cluster, SERVER, "c")
        wait_until_verified(cluster)
        assert not any("'coverage' differs" in node.log.read_text() for node in cluster.nodes.values())
