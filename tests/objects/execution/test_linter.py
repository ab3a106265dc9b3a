"""Warnings about commands and queries that can make the replicas diverge."""

import asyncio
import cProfile
import gc
import importlib
import logging
import os
import random
import secrets
import socket
import sys
import threading
import time
import uuid
import warnings
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from functools import cached_property
from pathlib import Path
from zoneinfo import ZoneInfo

import attrs
import prometheus_client
import pydantic
import pytest

from pyraft_lite import Replicated, command, query
from pyraft_lite.objects.execution.host import Host
from pyraft_lite.objects.execution.linter import FIRST_CALLS, Linter
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.harness import simulate_briefly
from tests.objects.machine.logs import Log
from tests.support.sizes import size


@dataclass
class Order:
    id: uuid.UUID = field(default_factory=uuid.uuid4)


@attrs.define
class Visit:
    at: datetime = attrs.field(factory=datetime.now)


class Event(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)


class Ticket(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


class Price(pydantic.BaseModel):
    cents: int = 100

    @cached_property
    def text(self) -> str:
        return str(self.cents)


class Finalized:
    def __del__(self):
        time.time()


def import_lazily():
    sys.modules.pop("colorsys", None)
    importlib.import_module("colorsys")


def collect_garbage():
    gc.callbacks.append(lambda *_: time.perf_counter())
    gc.collect(0)
    gc.callbacks.pop()


IMPURE = {
    "time.time(): use self.log.time": lambda log: time.time(),
    "time.monotonic_ns(): use self.log.time": lambda log: time.monotonic_ns(),
    "datetime.now(): use self.log.now": lambda log: datetime.now(UTC),
    "date.today(): use self.log.now": lambda log: date.today(),
    "random.random(): use self.log.random()": lambda log: random.random(),
    "random.choice(): use self.log.random()": lambda log: random.choice("ab"),
    "random.seed(): use self.log.random()": lambda log: random.Random(),
    "secrets.token_hex(): generate the secret in the client": lambda log: secrets.token_hex(),
    "uuid.uuid4(): use self.log.uuid()": lambda log: uuid.uuid4(),
    "dataclass | uuid.uuid4(): use self.log.uuid()": lambda log: Order(),
    "pydantic | uuid.uuid4(): use self.log.uuid()": lambda log: Ticket(),
    "attrs | datetime.now(): use self.log.now": lambda log: Visit(),
    "pydantic | datetime.now(): use self.log.now": lambda log: Event(),
    "model_validate | datetime.now(): use self.log.now": lambda log: Event.model_validate({}),
    "read_text(): do I/O in the client": lambda log: Path(__file__).read_text(),
    "listdir(): do I/O in the client": lambda log: os.listdir(),
    "getaddrinfo(): do I/O in the client": lambda log: socket.getaddrinfo("127.0.0.1", 1),
}
PURE = {
    "log": lambda log: (log.random(), log.uuid(), log.now),
    "seeded": lambda log: random.Random(log.index).choice("ab"),
    "uuid5": lambda log: uuid.uuid5(uuid.NAMESPACE_DNS, "a"),
    "metrics": lambda log: prometheus_client.Counter("sold", "", ["item"], registry=None).labels("tea").inc(),
    "logging": lambda log: logging.getLogger("shop").error("sold", stack_info=True),
    "print": lambda log: (print("sold"), sys.stderr.write("sold")),
    "warning": lambda log: warnings.warn("old", UserWarning, stacklevel=1),
    "import": lambda log: import_lazily(),
    "zone": lambda log: ZoneInfo.no_cache("Europe/Oslo"),
    "conversions": lambda log: (datetime.fromtimestamp(1).time(), time.strftime("%Y", time.gmtime(1))),
    "given": lambda log: (Event(at=log.now), Order(log.uuid())),
    "finalizer": lambda log: bool(Finalized()),
    "gc": lambda log: collect_garbage(),
}


@dataclass
class Shop(Replicated):
    stock: dict[str, int] = field(default_factory=lambda: defaultdict(lambda: 0))
    price: Price = field(default_factory=Price)
    hits: int = field(default=0, compare=False)

    @command
    def run(self, name: str) -> None:
        (IMPURE | PURE)[name](self.log)

    @command
    def take(self, name: str, *, checks_first: bool = False) -> None:
        if not checks_first:
            self.stock[name] -= 1
        raise ValueError("sold out")

    @command
    def add(self, name: str) -> bool:
        self.stock[name] = 1
        return sys.getprofile() is not None

    @query
    def count(self, name: str) -> int:
        return self.stock[name]

    @query
    def label(self) -> str:
        self.hits += 1
        self.last_label = time.time()
        return self.price.text


def found(recwarn):
    return [each for each in recwarn if each.category is RuntimeWarning]


def source_of(warning):
    return Path(warning.filename).read_text().splitlines()[warning.lineno - 1].strip()


@pytest.mark.parametrize("text", IMPURE)
def test_an_impure_call_is_reported_once_with_its_line_and_replacement(text, recwarn):
    with Shop.in_memory() as shop:
        warnings.simplefilter("always")
        shop.run(text)
        shop.run(text)
    (warning,) = found(recwarn)
    assert text.split(" | ")[-1] in str(warning.message)
    assert (warning.filename, warning.lineno) == (__file__, IMPURE[text].__code__.co_firstlineno)


@pytest.mark.parametrize("name", PURE)
def test_a_harmless_call_is_not_reported(name, recwarn):
    with Shop.in_memory() as shop:
        shop.run(name)
    assert not [str(each.message) for each in found(recwarn)]


@pytest.mark.filterwarnings("error", "ignore::ResourceWarning")
def test_a_warning_that_would_be_an_error_is_logged(caplog):
    with Shop.in_memory() as shop:
        shop.run("time.time(): use self.log.time")
    assert "use self.log.time" in caplog.text


def test_a_node_logs_findings_and_profiles_only_the_first_calls(caplog, recwarn):
    log = Log(ObjectMachine(Shop))
    assert log.call(1, "run", "time.time(): use self.log.time") is None
    assert f"{__file__}:" in caplog.text
    assert not found(recwarn)
    assert [log.call(number, "add", "a") for number in range(2, FIRST_CALLS + 3)] == [True] * FIRST_CALLS + [False]


def test_a_running_profiler_sees_the_command():
    with cProfile.Profile() as profile:
        log = Log(ObjectMachine(Shop))
        log.call(1, "add", "a")
        log.call(2, "add", "a")
    assert [each.callcount for each in profile.getstats() if each.code is Shop.add.__wrapped__.__code__] == [2]


def test_a_query_that_changes_a_field_is_reported_but_not_one_that_fills_a_cache(recwarn):
    with Shop.in_memory() as shop:
        assert shop.label() == "100"
        assert not found(recwarn)
        shop.count("tea")
    (warning,) = found(recwarn)
    assert "the query count changed Shop.stock" in str(warning.message)


def test_a_command_that_raises_after_a_change_is_reported_with_the_line(recwarn):
    with Shop.in_memory() as shop:
        for checks_first in (True, False):
            assert not found(recwarn)
            with pytest.raises(ValueError, match="sold out"):
                shop.take("tea", checks_first=checks_first)
    (warning,) = found(recwarn)
    assert "changed Shop.stock and then raised ValueError" in str(warning.message)
    assert source_of(warning) == 'raise ValueError("sold out")'


def test_the_cost_of_comparisons_is_linear_in_the_calls():
    def encoded_bytes(calls):
        linter = Linter(is_test=True)
        log = Log(ObjectMachine(Shop, host=Host(linter=linter)))
        for number in range(1, calls):
            log.call(number, "add", str(number))
        return linter._encoded_bytes["add"]

    assert 0 < encoded_bytes(4000) < 4 * encoded_bytes(1000)


def test_a_simulation_reports_a_place_once_for_all_nodes(recwarn):
    async def client(shop, random):
        await asyncio.sleep(size(1, 0))
        await shop.run("time.time(): use self.log.time")
        assert "watchdog" not in [each.name for each in threading.enumerate()]

    warnings.simplefilter("always")
    simulate_briefly(Shop, client, seed=1, seconds=0)
    assert len(found(recwarn)) == 1
