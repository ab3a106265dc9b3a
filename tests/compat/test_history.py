"""Stored histories still replay, and 0.13.0, which keeps none, accepts data that has one."""

import os
import subprocess
import sys
from importlib import import_module

import pytest

from pyraft_lite.testing import LocalCluster, check_replay
from tests.compat.mixed_cluster import PATIENT, MixedCluster, sources_of
from tests.compat.orders import Order, Shop
from tests.compat.recorded import ADDRESS, RELEASES, export_history, object_cluster
from tests.compat.test_compat import at_recorded_address, releases
from tests.compat.test_service_upgrade import on_sources
from tests.docs.walk_through import ROOT
from tests.support.archives import unpack
from tests.support.platforms import needs_loopback_range
from tests.support.programs import run_program


def orders_of(file):
    """Returns the module ``orders`` of the release that recorded ``file``."""
    return import_module(f"tests.compat.releases.{file.parent.name}.orders")


@releases("history.tar.xz")
def test_a_stored_history_replays(file, tmp_path):
    kind = orders_of(file).Shop
    unpack(file, tmp_path)
    for history in (file.with_name("history.backup"), tmp_path / "a"):
        report = check_replay(kind, history)
        assert (report.first, report.unknown) == (1, 0)
        assert report.matched
        assert check_replay(kind, history, since=report.last - 1).first > 1
    with kind.in_memory(replay=tmp_path / "a") as shop:
        assert [each.name for each in shop.placed()[0].values()] == ["base", "export", "directory"]


@needs_loopback_range
@at_recorded_address
@releases("history.tar.xz")
def test_a_node_continues_a_stored_history(file, tmp_path):
    orders, export = orders_of(file), tmp_path / "export"
    unpack(file, tmp_path)
    with object_cluster(orders.Shop, tmp_path) as cluster, orders.Shop.connect(ADDRESS) as shop:
        shop.place(orders.Order(name="today"))
        export_history(cluster, export)
    report = check_replay(orders.Shop, export)
    assert (report.first, report.unknown) == (1, 0)
    with orders.Shop.in_memory(replay=export) as shop:
        assert [each.name for each in shop.placed()[0].values()] == ["base", "export", "directory", "today"]


@releases("leaders.backup")
def test_a_stored_export_has_the_responses_of_both_leaders(file):
    report = check_replay(orders_of(file).Shop, file)
    assert (report.commands, report.unknown, report.unverified) == (2, 0, 0)


@pytest.mark.parametrize("release", ["3dd708b", "7c8f327f"], ids=["0.13", "0.14"])
def test_a_mixed_cluster_exports_a_history_that_0_14_replays_too(release, tmp_path, tmp_path_factory):
    export = tmp_path / "export"
    cluster = MixedCluster(tmp_path / "nodes", sources_of(release, tmp_path), Shop, size=3)
    cluster.old = {"c"}
    cluster.flags += PATIENT
    with cluster, Shop.connect(cluster.addresses, 60) as shop:
        for name in cluster.nodes:
            cluster.lead(name)
            shop.place(Order(name=name))
        cluster.wait_until_equal()
        export_history(cluster, export)
    report = check_replay(Shop, export)
    assert (report.commands, report.unknown, report.unverified) == (3, 0, 1)
    assert report.leaders[-1].startswith("an unknown version")

    program = f"""
from pyraft_lite.testing import LocalCluster, check_replay
from tests.compat.orders import Shop
report = check_replay(Shop, {str(export)!r})
assert report.commands == 3 and not hasattr(report, "leaders")
"""
    path = os.pathsep.join(map(str, (sources_of("7c8f327f", tmp_path_factory.mktemp("reader")), ROOT)))
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": path}, check=True)


def test_0_13_opens_a_directory_with_a_history_and_restores_an_export(tmp_path):
    sources, export, orders = sources_of("3dd708b", tmp_path), tmp_path / "export", {}

    def place(cluster, name):
        with Shop.connect(cluster.addresses, 30) as shop:
            orders[shop.place(Order(name=name))] = Order(name=name)
            assert shop.placed() == (orders, len(orders))

    cluster = MixedCluster(tmp_path / "nodes", sources, Shop, size=1)
    cluster.old.clear()
    with cluster:
        place(cluster, "before")
        cluster.stop("a")
        assert any(cluster.directory.glob("a/history/*.entries"))
        cluster.old.add("a")
        cluster.start("a")
        place(cluster, "rolled back")
        cluster.upgrade("a")
        place(cluster, "after")
        export_history(cluster, export)
        report = check_replay(Shop, export)
        assert (report.first, report.commands, report.unknown) == (1, 3, 1)

        cluster.stop("a")
        (cluster.directory / "a").rename(tmp_path / "lost")
        cluster.old.add("a")
        cluster.start("a", "--restore", str(export), "--peers", cluster.nodes["a"].address)
        place(cluster, "restored")


def test_a_rejected_export_takes_no_snapshot_on_a_service_of_0_17(tmp_path):
    sources = sources_of("262f608", tmp_path)
    metadata = sources / "pyraft_lite-0.17.0.dist-info"  # Otherwise the node reports the installed version.
    metadata.mkdir(exist_ok=True)
    (metadata / "METADATA").write_text("Name: pyraft-lite\nVersion: 0.17.0\n")
    program = on_sources(sources, str(RELEASES / "v0_17_0/sqlite_shop/server.py"))
    with LocalCluster(program, tmp_path / "cluster", 1) as cluster:
        cluster.leader()
        for flags in ([], ["--stale"]):
            export = run_program("raftadmin", cluster.addresses, "backup", "--history", *flags, str(tmp_path / "x"))
            assert "the node has no history" in export.stderr
        assert not [*tmp_path.glob("cluster/**/state.bin")]
