"""Both remedies take a cluster of the previous release to a different SQLite."""

import pytest

from pyraft_lite.testing import LocalCluster
from tests.compat.mixed_cluster import PATIENT, previous_sources
from tests.sqlite.other_sqlite import OWN, files, last_words, on_other_sqlite, rows, write
from tests.support.programs import run_program


@pytest.fixture
def cluster(tmp_path):
    previous = on_other_sqlite(f"PYTHONPATH={previous_sources(tmp_path)}")
    with LocalCluster(previous, tmp_path, flags=PATIENT) as cluster:
        yield cluster


def is_healthy(cluster):
    return run_program("raftadmin", cluster.addresses, "status").returncode == 0


def test_the_declaration_permits_a_rolling_upgrade_and_its_rollback(cluster):
    expected = []
    for program in (OWN, cluster.kind):
        cluster.kind = program
        for name in cluster.nodes:
            cluster.stop(name)
            cluster.start(name, "--mixed")
            cluster.wait_for(lambda: is_healthy(cluster), "the cluster is healthy")
            expected.append(str(len(expected)))
            write(cluster, expected[-1])
    cluster.wait_for(lambda: all(rows(cluster, each) == expected for each in cluster.nodes), "all have all rows")


def test_a_backup_carries_the_computed_values_to_the_new_sqlite(cluster, tmp_path):
    write(cluster)
    expected, backup = rows(cluster, cluster.leader()), tmp_path / "backup"
    assert run_program("raftadmin", cluster.addresses, "backup", str(backup)).returncode == 0
    for name in cluster.nodes:
        cluster.stop(name)
    cluster.kind, before = OWN, files(tmp_path / "a")
    cluster.launch("a")
    assert "restore it into empty directories" in last_words(cluster, "a")
    assert files(tmp_path / "a") == before

    for name in cluster.nodes:
        (tmp_path / name).rename(tmp_path / f"saved-{name}")
        cluster.launch(name, "--peers", cluster.addresses, "--restore", str(backup))
    cluster.wait_for(lambda: is_healthy(cluster), "the cluster is healthy")
    write(cluster, "'new'")
    expected.append("new")
    cluster.wait_for(lambda: all(rows(cluster, each) == expected for each in cluster.nodes), "all have all rows")
