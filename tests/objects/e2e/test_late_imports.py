"""A running node of a class imports nothing."""

from dataclasses import dataclass

import pydantic
import pytest

from pyraft_lite import Replicated, command, query
from tests.e2e.sqlite_kv import admin
from tests.e2e.test_late_imports import find_late_imports


class Order(pydantic.BaseModel):
    amount: int


@dataclass
class Till(Replicated):
    total: int = 0

    @command
    def sell(self, order: Order) -> int:
        self.total += 100 // order.amount
        return self.total

    @query
    def read(self) -> int:
        return self.total


def use_class(cluster):
    with Till.connect(cluster.addresses) as till:
        assert till.sell(Order(amount=1)) == till.read() == 100
        with pytest.raises(ZeroDivisionError):
            till.sell(Order(amount=0))
    for arguments in (["methods"], ["call", "sell", 'order={"amount": 2}'], ["dump"], ["log"]):
        assert admin(cluster.addresses, *arguments).returncode == 0
    assert admin(cluster.addresses, "call", "sell", 'order={"amount": "many"}').returncode == 1


def test_a_node_imports_nothing_once_it_has_started(tmp_path, monkeypatch):
    late = find_late_imports(Till, [], use_class, tmp_path, monkeypatch)
    assert [each for each in late if not each.startswith("pydantic.")] == []  # pydantic defers some of its own.
