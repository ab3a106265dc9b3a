"""A plain class stores the attributes that it builds in ``__init__``, except for those in ``removed_fields``."""

import socket

import pytest
from jinja2 import Template
from sortedcontainers import SortedDict

from pyraft_lite import Replicated, command, query


def shop_class(*, rate, excluded=()):
    class Shop(Replicated):
        removed_fields = excluded

        def __init__(self):
            self.orders = SortedDict()
            self.fees = SortedDict()
            self.templates = SortedDict()

        @command
        def order(self, item: str) -> list[str]:
            self.orders[item] = self.log.index
            return list(self.orders)

        @query
        def fee(self, weight: int) -> int:
            return self.fees.setdefault(weight, weight * rate)

        @query
        def greet(self, name: str) -> str:
            return self.templates.setdefault("greeting", Template("Hello {{ name }}")).render(name=name)

    return Shop


@pytest.fixture
def start(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    return lambda **settings: shop_class(**settings).node(address, data=tmp_path, peers=[address], timeout=60)


def test_an_excluded_helper_is_rebuilt_even_if_a_snapshot_has_it(start):
    with start(rate=1) as shop:
        shop.order("tea")
        assert shop.fee(5) == 5
    with start(rate=2, excluded=("fees",)) as shop:
        assert shop.fee(5) == 10


def test_an_excluded_cache_of_templates_does_not_block_snapshots(start, tmp_path):
    with start(rate=1, excluded=("templates",)) as shop:
        assert shop.greet("Ada") == "Hello Ada"
        shop.order("tea")
    assert list(tmp_path.rglob("state.bin"))


def test_undeclared_data_stays_stored_beside_an_excluded_helper(start):
    with start(rate=1, excluded=("fees",)) as shop:
        shop.order("tea")
    with start(rate=1, excluded=("fees",)) as shop:
        assert shop.order("milk") == ["milk", "tea"]


def test_a_node_warns_once_when_it_stores_or_loads_an_attribute_that_is_not_excluded(start, caplog):
    advice = "removed_fields = ('orders',)"
    with start(rate=1, excluded=("fees",)) as shop:
        shop.fee(5)
        shop.order("tea")
    assert caplog.text.count(advice) == 1
    with start(rate=1, excluded=("fees",)) as shop:
        shop.fee(5)
        assert caplog.text.count(advice) == 2
        shop.order("milk")
    assert caplog.text.count(advice) == 2
    assert "Shop.fees" not in caplog.text
    assert "Shop.templates" not in caplog.text
