"""The steps under "Erase all copies" in docs/operations/storage.md leave a value in no file."""

import shutil
import sys

import pytest

from pyraft_lite import idempotency_key
from pyraft_lite.testing.processes import WAIT_TIMEOUT, ProcessCluster
from tests.e2e.test_erasure import ERASED, KEPT, files_with
from tests.objects.e2e import customers
from tests.support.programs import run_program


class Cluster(ProcessCluster):
    def command(self, node):
        data = str(self.directory / node.name)
        return [sys.executable, customers.__file__, node.address, "--data", data, "--peers", self.addresses]

    def connect(self):
        return customers.Customers.connect(self.addresses, WAIT_TIMEOUT)

    def call_any_command(self):
        with self.connect() as client:
            client.erase(0)

    def wait_until_healthy(self):
        self.wait_for(lambda: run_program("raftadmin", self.addresses, "status").returncode == 0, "it is healthy")


def admin(*arguments):
    result = run_program("raftadmin", *arguments)
    assert result.returncode == 0, result.stderr


def replace_nodes(cluster, backup):
    for node in cluster.nodes.values():
        admin(node.address, "snapshot")
    for name in cluster.nodes:
        cluster.stop(name)
        shutil.rmtree(cluster.directory / name)
        cluster.start(name)
        cluster.wait_until_healthy()


def restore(cluster, backup):
    cluster.stop("a")
    shutil.rmtree(cluster.directory / "a")
    cluster.start("a", "--restore", str(backup))


@pytest.mark.parametrize(("names", "renew_directories"), [("abc", replace_nodes), ("a", restore)])
def test_the_documented_steps_erase_a_value_from_all_files(tmp_path, monkeypatch, names, renew_directories):
    old_backup, new_backup = tmp_path / "old.backup", tmp_path / "new.backup"
    next_day = tmp_path / "next-day"
    monkeypatch.setenv("NEXT_DAY", str(next_day))
    # Like a large state, this one gets no idle snapshots, which would hide a missing step.
    with Cluster(tmp_path, names, ["--state_checks=off"]) as cluster:
        for name in names:
            cluster.launch(name)
        cluster.wait_until_healthy()
        with cluster.connect() as client, cluster.connect() as idle_client:
            with idempotency_key("registration"):
                idle_client.register(1, ERASED)
            client.register(2, KEPT)
            client.erase(1)
            admin(cluster.addresses, "backup", str(old_backup))
            assert old_backup.read_bytes().count(ERASED.encode()) == 2  # For the key and for the session.

            for name in names:  # A running node follows a step of its clock only after a delay.
                cluster.stop(name)
            next_day.touch()
            for name in names:
                cluster.launch(name)
            cluster.wait_until_healthy()
            cluster.call_any_command()
            admin(cluster.addresses, "backup", str(new_backup))
            assert ERASED.encode() not in new_backup.read_bytes()

        renew_directories(cluster, new_backup)
        old_backup.unlink()
        with cluster.connect() as client:
            assert client.all() == {2: KEPT}
    assert files_with(KEPT, tmp_path / "a")
    assert not files_with(ERASED, tmp_path)
