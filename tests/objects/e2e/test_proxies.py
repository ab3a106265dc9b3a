"""The clients of a class behind nginx and HAProxy."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from pyraft_lite import OutcomeUnknownError
from pyraft_lite.locks import Locks
from pyraft_lite.store import Store
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.e2e.harness import STEADY
from tests.e2e.proxies import Nginx, haproxy, hide_nodes
from tests.support.programs import run_program

TOO_LARGE = "x" * 2_000_000


@dataclass
class Shop(Store, Locks):
    pass


class ShopCluster(LocalCluster):
    def __init__(self, directory):
        super().__init__(Shop, directory, flags=STEADY)
        self.http_ports = dict(zip(self.nodes, free_ports(3), strict=True))

    def command(self, node):
        return [*super().command(node), "--http_address", f"127.0.0.1:{self.http_ports[node.name]}"]


@pytest.fixture(scope="module")
def shops(tmp_path_factory):
    with ShopCluster(tmp_path_factory.mktemp("shops")) as cluster:
        yield cluster


@pytest.fixture
def nginx(shops, tmp_path, monkeypatch):
    hide_nodes(shops, monkeypatch)
    with Nginx(shops, tmp_path).run() as nginx:
        yield nginx


@pytest.fixture
def shop(nginx):
    with Shop.connect(nginx.addresses, WAIT_TIMEOUT) as shop:
        yield shop


def answer(method, status):
    return f"location /Shop/{method} {{ return {status}; }}"


def test_watches_and_waits_survive_idle_timeouts_and_a_reload(nginx, shop):
    def take_lock():
        with shop.hold("idle") as token:
            return token

    values = shop.watch(Shop.get, "idle")
    assert next(values) is None
    with ThreadPoolExecutor() as pool:
        with shop.hold("idle") as first:
            second = pool.submit(take_lock)
            waited = pool.submit(shop.wait, Shop.get, "idle", timeout=WAIT_TIMEOUT)
            nginx.wait_for("timed out.*/Shop/Watch", 4)
            nginx.reload()
        shop.increment("idle")
        assert next(values) == waited.result() == 1
        assert second.result() > first


def test_command_that_is_too_large_leaves_the_client_usable(shop):
    with pytest.raises(ValueError, match="too large for a proxy"):
        shop.set("large", TOO_LARGE)
    assert shop.get("large") is None


async def test_batch_that_is_too_large_is_split(nginx):
    keys = [f"{number:030000}" for number in range(50)]
    async with Shop.connect(nginx.addresses, WAIT_TIMEOUT) as shop:
        await shop.delete("large")  # Opens the session, so that the next commands share a batch.
        calls = [*map(shop.increment, keys), shop.set("large", TOO_LARGE)]
        *counts, error = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(error, ValueError)
        assert counts == await asyncio.gather(*map(shop.get, keys)) == [1] * 50
    assert nginx.count("/Shop/Commands 413") >= 2


@pytest.mark.parametrize(("status", "rejection"), [(429, 413), (502, 403), (504, 413)])
def test_rejected_retry_has_an_unknown_outcome_that_a_query_settles(nginx, shop, status, rejection):
    shop.delete("large")
    nginx.reload(answer("Commands", status))
    with ThreadPoolExecutor() as pool:
        call = pool.submit(shop.set, "large", TOO_LARGE)
        nginx.wait_for(f"/Shop/Commands {status}", 2)
        nginx.reload(answer("Commands", rejection))
        with pytest.raises(OutcomeUnknownError, match=f"HTTP status {rejection}"):
            call.result()
    nginx.reload()
    assert shop.get("large") is None


def test_rejected_watch_backs_off(nginx, shop):
    nginx.reload(answer("Watch", 429))
    started = time.monotonic()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(next, shop.watch(Shop.get, "missing"))
        nginx.wait_for("/Shop/Watch 429", 4)
        elapsed = time.monotonic() - started
        nginx.reload()
        assert first.result() is None
    assert elapsed > 0.1 + 0.2 + 0.4


def test_commands_run_once_across_a_reload_and_a_failover(shops, nginx, shop):
    leader = shops.leader()
    with ThreadPoolExecutor(4) as pool:
        counts = [pool.submit(shop.increment, "failover") for _ in range(1000)]
        counts[100].result()
        nginx.reload()
        shops.kill(leader)
        shops.start(leader)
        assert sorted(each.result() for each in counts) == [*range(1, 1001)]
    assert run_program("raftadmin", nginx.addresses, "call", "get", "key=failover").stdout == "1000\n"


@pytest.mark.parametrize("changes", [{}, {"on-marked-down shutdown-sessions": ""}], ids=["manual", "sticky"])
def test_client_follows_the_leader_through_haproxy(shops, tmp_path, monkeypatch, changes):
    hide_nodes(shops, monkeypatch)
    with haproxy(shops, tmp_path, changes) as address, Shop.connect(address, WAIT_TIMEOUT) as shop:
        shop.set("moved", 0)
        values = shop.watch(Shop.get, "moved")
        assert next(values) == 0
        shops.operate(shops.leader(), "LeadershipTransfer")
        assert shop.increment("moved") == next(values) == 1


def test_clients_reconnect_until_haproxy_picks_the_leader(shops, tmp_path, monkeypatch):
    hide_nodes(shops, monkeypatch)
    with haproxy(shops, tmp_path, {}, "nodes") as address, Shop.connect(address, WAIT_TIMEOUT) as shop:
        assert shop.increment("balanced") == 1
        shops.operate(shops.leader(), "LeadershipTransfer")
        assert shop.increment("balanced") == 2
