"""Nodes and clients of 0.11.0 and 0.12.0, from the repository's history, work with today's."""

import os
import subprocess
import sys
from dataclasses import dataclass

import pytest

from pyraft_lite import UpgradeNeededError, call_timeout
from pyraft_lite.locks import Locks
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.compat.mixed_cluster import PATIENT, MixedCluster, sources_of
from tests.compat.till import Payment, Price, Till
from tests.docs.walk_through import ROOT
from tests.objects.replica.checks import diverging_shop
from tests.objects.replica.checks.test_checks import verified_states


@pytest.fixture
def old_sources(tmp_path):
    return sources_of("1a09c4d", tmp_path)


@dataclass
class Shop(Till, Locks):
    pass


def test_calls_go_through_a_rolling_upgrade_or_wait_for_its_end(tmp_path, old_sources):
    with MixedCluster(tmp_path / "nodes", old_sources) as cluster, Till.connect(cluster.addresses, 30) as till:
        cluster.upgrade("b")
        for leader in cluster.nodes:
            cluster.lead(leader)
            cluster.pay_with_old_client()
            assert till.pay((Payment(2),)) == (Payment(2),)
            paid = till.count(Payment(2))
            assert paid > 0
            assert paid in till.watch(Till.count, Payment(2))  # A follower may first yield an older count.
            with pytest.raises(UpgradeNeededError, match=f"0.12.* {cluster.nodes['a'].address}$"), call_timeout(3):
                till.charge(Price(1))
            cluster.operate(leader, "Snapshot")
        cluster.upgrade("a")
        assert till.charge(Price(1)) == 100
        cluster.pay_with_old_client()
        assert (till.count(Payment(1)), till.count(Payment(2))) == (3, 2)
        cluster.wait_until_equal()


def test_adding_a_base_is_a_rolling_upgrade(tmp_path, old_sources):
    with MixedCluster(tmp_path / "nodes", old_sources) as cluster, Shop.connect(cluster.addresses, 30) as shop:
        cluster.kind = Shop
        cluster.lead("b")
        shop.pay((Payment(2),))
        cluster.operate("b", "Snapshot")
        cluster.upgrade("b")
        for leader in cluster.nodes:
            cluster.lead(leader)
            assert shop.pay((Payment(2),)) == (Payment(2),)
            with pytest.raises(UpgradeNeededError, match="acquire"):
                shop.acquire("stock")
        cluster.pay_with_old_client()
        assert (shop.count(Payment(1)), shop.count(Payment(2))) == (1, 3)


def test_a_long_command_that_0_11_acknowledged_finishes_in_the_upgrade(tmp_path, old_sources):
    kind = diverging_shop.Shop
    cluster = MixedCluster(tmp_path / "nodes", old_sources, kind)
    cluster.flags += PATIENT
    with cluster, kind.connect(cluster.addresses, 30) as shop:
        assert shop.migrate() == 60
        cluster.flags += ("--max_command_time=50ms",)
        for name in cluster.nodes:
            cluster.upgrade(name)
        assert verified_states(cluster) == [([], 60)] * 2


def test_transfers_and_repairs_work_in_both_directions_with_0_12(tmp_path):
    kind, orders = diverging_shop.Shop, []
    cluster = MixedCluster(tmp_path / "nodes", sources_of("053da39", tmp_path), kind)
    cluster.flags += PATIENT
    with cluster, kind.connect(cluster.addresses, 30) as shop:
        cluster.upgrade("b")
        verified_states(cluster)
        for leader, follower in ("ab", "ba"):
            cluster.lead(leader)
            orders.append(shop.order("tea"))
            assert verified_states(cluster) == [(orders, 0)] * 2
            assert "repaired with the state of" in cluster.nodes[follower].log.read_text()
        cluster.lead("a")


def test_0_12_passes_on_which_fields_were_filled(tmp_path):
    machine, file = ObjectMachine(Till), tmp_path / "snapshot"
    machine.field_copies.ids["payments"] = 7
    with file.open("wb") as sink:
        machine.snapshot().persist(sink)
    program = f"""
from pyraft_lite.objects.server.machine import ObjectMachine
from tests.compat.till import Till
machine = ObjectMachine(Till)
assert not hasattr(machine, "filled")
with open({str(file)!r}, "rb") as source:
    machine.restore(source)
with open({str(file)!r}, "wb") as sink:
    machine.snapshot().persist(sink)
"""
    path = os.pathsep.join(map(str, (sources_of("053da39", tmp_path), ROOT)))
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": path}, check=True)
    restored = ObjectMachine(Till)
    with file.open("rb") as source:
        restored.restore(source)
    assert restored.field_copies.id_of("payments") == 7


@pytest.mark.parametrize("release", ["1a09c4d", "053da39"])
def test_previous_releases_apply_ticks(tmp_path, release):
    cluster = MixedCluster(tmp_path, sources_of(release, tmp_path))
    cluster.old.remove("b")
    with cluster, Till.connect(cluster.addresses, 30) as till:
        cluster.lead("b")
        start = till.time()

        def has_ticked():
            cluster.lead("b")  # After a stall, the old node may win an election, and it writes no ticks.
            return till.time() > start + 0.2

        cluster.wait_for(has_ticked, "the clock advances")
        seen = till.time()
        cluster.lead("a")
        if release == "1a09c4d":  # Its queries see the time of the latest command.
            till.pay(())
        assert till.time() >= seen
