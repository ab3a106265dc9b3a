"""When a real node runs the hooks of stored classes, and what those hooks may change."""

import socket
from collections import UserDict
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import msgspec
import pytest

from pyraft_lite import Replicated, command, query


class Account:
    def __getstate__(self):
        return 1

    def __setstate__(self, state):
        print("__setstate__")


class Ticket:
    def __new__(cls):
        print("__new__")
        return super().__new__(cls)


class Key:
    def __hash__(self):
        print("__hash__")
        return 1


class Audited(dict):
    def __getstate__(self):
        return None

    def __setitem__(self, key, value):
        print("__setitem__")
        super().__setitem__(key, value)


class Rule(msgspec.Struct, frozen=True):
    children: list

    def __post_init__(self):
        print("__post_init__")


class Stock(msgspec.Struct):
    count: int
    events: list

    def __post_init__(self):
        self.events.append("created")
        if self.count <= 0:
            raise ValueError("sold out")
        self.count *= 2


class Prices(msgspec.Struct, dict=True):
    cents: dict

    def __post_init__(self):
        self.view = MappingProxyType(self.cents)


@dataclass
class Shop(Replicated):
    value: Any = None

    @command
    def fill(self, name: str) -> None:
        self.value = MAKERS[name]()
        print("filled")

    @command
    def reprice(self) -> int:
        self.value.cents["tea"] = 5
        return self.value.view["tea"]

    @query
    def stocks(self) -> str:
        events, *stocks = self.value
        return repr([len(events), *((each.count, each.events is events) for each in stocks)])


def make_rules():
    rule = Rule([])
    for _ in range(9):
        rule = Rule([rule, rule])
    return rule


def make_stocks():
    events = []
    first, second = Stock(1, events), Stock(1, events)
    second.count = 0
    events.append(first)
    return [events, first, second]


MAKERS = {
    "state": Account,
    "new": lambda: UserDict(a=Ticket(), b=Account()),
    "hash": lambda: {Key()},
    "items": lambda: Audited(a=1),
    "rules": make_rules,
    "stocks": make_stocks,
    "prices": lambda: Prices({}),
}


@pytest.fixture
def node(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    return Shop.node(address, data=tmp_path, peers=[address], timeout=60)


@pytest.mark.parametrize("name", ["state", "new", "hash", "items"])
def test_a_node_runs_no_hook_before_a_restore(node, capsys, name):
    with node as shop:
        shop.fill(name)
    assert capsys.readouterr().out.endswith("filled\n")


def test_a_restore_runs_each_struct_hook_once(node, capsys):
    with node as shop:
        shop.fill("rules")
    capsys.readouterr()
    with node as shop:
        shop.fill("prices")
    assert capsys.readouterr().out.split() == ["__post_init__"] * 10 + ["filled"]
    assert Rule.__subclasses__() == []


def test_a_struct_hook_neither_changes_nor_rejects_stored_values(node):
    with node as shop:
        shop.fill("stocks")
    with node as shop:
        assert shop.stocks() == "[3, (2, True), (0, True)]"


def test_a_view_that_a_struct_hook_adds_follows_its_field(node):
    with node as shop:
        shop.fill("prices")
    with node as shop:
        assert shop.reprice() == 5
