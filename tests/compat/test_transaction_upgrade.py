"""A cluster can roll back to 0.16.0 until its first transaction that writes. That release then rejects the data."""

import shutil

import grpc
import pytest

from pyraft_lite import CallError
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.compat.mixed_cluster import PATIENT, sources_of
from tests.compat.test_service_upgrade import on_sources
from tests.e2e.sqlite_kv import admin, restart
from tests.e2e.sqlite_ledger import OPENING_BALANCE, call_blocking
from tests.e2e.test_sqlite_ledger import SERVER, wait_until_verified

FLAGS = [*PATIENT, "--commands"]
DEPOSIT = f"UPDATE accounts SET balance = balance + 1 WHERE id = 1 RETURNING balance - {OPENING_BALANCE}"
COUNT_DEPOSITS = f"SELECT balance - {OPENING_BALANCE} FROM accounts WHERE id = 1"
OVERDRAW = "UPDATE accounts SET balance = -1"

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def legacy(tmp_path):
    """The command that runs the ledger on 0.16.0."""
    return on_sources(sources_of("a4e02b4", tmp_path), SERVER)


def deploy(cluster, program, names):
    cluster.kind = program
    restart(cluster, *names)


def delete_database(cluster, name):
    shutil.rmtree(cluster.directory / name / "disk-fsm")


def test_writes_wait_for_the_last_legacy_member_and_the_status_names_it(tmp_path, legacy):
    with LocalCluster(legacy, tmp_path / "nodes", flags=FLAGS) as cluster:
        assert call_blocking(cluster, "submit", DEPOSIT) == [[1]]
        cluster.kill("c")
        deploy(cluster, SERVER, "ab")
        cluster.leader()
        cluster.kind = legacy
        cluster.start("c")
        assert call_blocking(cluster, "run", COUNT_DEPOSITS) == [[1]]
        cluster.wait_until_equal()

        for method, statement in ("run", DEPOSIT), ("alter", "CREATE TABLE new (x)"):
            with pytest.raises(CallError, match=r"0\.17") as rejected:
                call_blocking(cluster, method, statement, attempts=1)
            assert rejected.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        status = admin(cluster.addresses, "status")
        assert status.returncode == 0
        assert "transactions wait for c to run pyraft-lite 0.17 or newer" in status.stdout
        assert call_blocking(cluster, "submit", DEPOSIT) == [[2]]
        wait_until_verified(cluster)

        deploy(cluster, SERVER, "c")
        assert call_blocking(cluster, "run", DEPOSIT) == [[3]]
        wait_until_verified(cluster)
        assert "transactions wait" not in admin(cluster.addresses, "status").stdout


def test_a_cluster_rolls_back_after_transactions_that_only_read_or_failed(tmp_path, legacy):
    with LocalCluster(SERVER, tmp_path / "nodes", flags=FLAGS) as cluster:
        assert call_blocking(cluster, "submit", DEPOSIT) == [[1]]
        for method in ("run", "alter"):
            assert call_blocking(cluster, method, COUNT_DEPOSITS) == [[1]]
            with pytest.raises(CallError) as failed:
                call_blocking(cluster, method, DEPOSIT, OVERDRAW)
            assert failed.value.code() is grpc.StatusCode.FAILED_PRECONDITION
        cluster.wait_until_equal()
        cluster.operate("b", "Snapshot")
        for name in cluster.nodes:
            cluster.kill(name)
        for name in "bc":  # So a opens its database, b restores its snapshot, and c replays its log.
            delete_database(cluster, name)
        cluster.kind = legacy
        for name in cluster.nodes:
            cluster.launch(name)
        assert call_blocking(cluster, "submit", DEPOSIT) == [[2]]
        wait_until_verified(cluster)


@pytest.mark.parametrize(
    ("source", "error"),
    [("database", "has format 2"), ("snapshot", "has format 2"), ("log", "migration 1000000")],
)
def test_0_16_rejects_the_data_after_the_first_write_and_leaves_it_intact(tmp_path, legacy, source, error):
    with LocalCluster(SERVER, tmp_path / "nodes", size=1, flags=FLAGS) as cluster:
        assert call_blocking(cluster, "run", DEPOSIT) == [[1]]
        if source == "snapshot":
            cluster.operate("a", "Snapshot")
        cluster.kill("a")
        if source != "database":
            delete_database(cluster, "a")
        cluster.kind = legacy
        cluster.launch("a")
        assert cluster.nodes["a"].process.wait(WAIT_TIMEOUT) > 0
        assert error in cluster.nodes["a"].log.read_text()

        cluster.kind = SERVER
        cluster.start("a")
        assert call_blocking(cluster, "run", DEPOSIT) == [[2]]
