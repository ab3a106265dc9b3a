"""The bank's ``Deduplicated`` state machine keeps its request ids on real nodes, wherever its snapshots go."""

import shutil
from pathlib import Path

import pytest

from examples.memory_bank import bank_pb2 as pb
from pyraft_lite import grpcio_channel
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.e2e.sqlite_kv import admin
from tests.e2e.test_sqlite_ledger import wait_until_verified

BANK = Path(pb.__file__).parent

pytestmark = pytest.mark.timeout(300)


def call(cluster, method, request, metadata=()):
    with grpcio_channel(cluster.addresses) as channel:
        send = channel.unary_unary(f"/bank.v1.Bank/{method}", type(request).SerializeToString, pb.Balance.FromString)
        return send(request, metadata=metadata, timeout=WAIT_TIMEOUT).cents


def deposit(cluster, number, account="ada"):
    """Deposits 100 cents with the request id of this number, and returns the response."""
    request = pb.DepositRequest(account=account, cents=100)
    return call(cluster, "Deposit", request, [("raft-request-id", f"{number:016}")])


def balance(cluster, account="ada"):
    return call(cluster, "GetBalance", pb.BalanceRequest(account=account))


def bank_on_the_loop(directory):
    server = shutil.copytree(BANK, directory) / "server.py"
    before, after = server.read_text().split("@node_program(")
    server.write_text(f"{before}@node_program(apply_on_loop=True, {after}")
    return server


@pytest.mark.parametrize("apply_on_loop", [False, True], ids=["on a thread", "on the loop"])
def test_a_follower_gets_the_ids_with_a_snapshot_and_is_verified(tmp_path, apply_on_loop):
    """The bank compares replicas with a method of its own view, which would fail on the wrapper's view."""
    server = bank_on_the_loop(tmp_path / "bank") if apply_on_loop else BANK / "server.py"
    with LocalCluster(server, tmp_path / "nodes", flags=["--trailing_logs=0"]) as cluster:
        follower = min({*cluster.nodes} - {cluster.leader()})
        cluster.kill(follower)
        assert [deposit(cluster, number) for number in (1, 2, 1)] == [100, 200, 100]
        for name in {*cluster.nodes} - {follower}:
            cluster.operate(name, "Snapshot")
        cluster.start(follower)
        cluster.wait_until_equal()
        assert any((cluster.directory / follower / "snapshots").iterdir())  # It has not taken one itself.
        if (leader := cluster.leader()) != follower:
            cluster.operate(leader, "LeadershipTransferToServer", id=follower, address=cluster.nodes[follower].address)
        assert [deposit(cluster, number) for number in (2, 1, 3)] == [200, 100, 300]
        wait_until_verified(cluster)


def test_a_retry_after_a_restore_gets_its_first_result(tmp_path):
    backup = tmp_path / "backup"
    with LocalCluster(BANK / "server.py", tmp_path / "nodes", size=1) as cluster:
        assert [deposit(cluster, number) for number in (1, 2)] == [100, 200]
        assert admin(cluster.addresses, "backup", backup).returncode == 0
        assert deposit(cluster, 3) == 300
        cluster.kill("a")
        shutil.rmtree(cluster.directory / "a")
        cluster.start("a", "--peers", cluster.addresses, "--restore", str(backup))
        assert [deposit(cluster, number) for number in (1, 2)] == [100, 200]
        assert balance(cluster) == 200
        assert deposit(cluster, 3) == balance(cluster) == 300  # The backup has neither this deposit nor its id.
