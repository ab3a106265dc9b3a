"""A node refuses a class that calls a clock or makes random numbers, unless the class declares the call harmless."""

import importlib
import re
import sys

import pytest

from pyraft_lite.objects.execution.nondeterminism import require_deterministic
from pyraft_lite.objects.methods import methods_of
from pyraft_lite.testing.processes import free_ports

MODULE = """
import datetime as dates, logging, os, random, secrets, time, uuid
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import date, datetime
from functools import partial
from random import choice
import attrs, msgspec, pydantic
from pyraft_lite import Replicated, command, query

DICE = random.Random()
utc_now = partial(datetime.now, dates.UTC)

def stamp():
    return time.time()

@dataclass
class Order:
    item: str = ""
    id: uuid.UUID = field(default_factory=uuid.uuid4)

    def touch(self):
        self.touched = time.monotonic()

    now = update = touch

    @classmethod
    def of(cls, item):
        return cls(item)

class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=lambda: datetime.now(), alias="At")

class Struct(msgspec.Struct):
    at: datetime = msgspec.field(default_factory=partial(datetime.now, dates.UTC))

@attrs.define
class Attrs:
    at: float = attrs.Factory(time.time)

class Base(Replicated):
    def inherited(self):
        return os.urandom(4)

@dataclass
class Shop(Base):
    orders: list[Order] = field(default_factory=list)
    {member}

    def _draw(self):
        return random.random()

    @query
    def age(self) -> float:
        return time.time()

    @command
    def run(self, order: Order) -> None:
        {body}
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    def load(body, member=""):
        (tmp_path / "scanned_shop.py").write_text(MODULE.format(body=body, member=member))
        return importlib.import_module("scanned_shop").Shop

    monkeypatch.syspath_prepend(tmp_path)
    yield load
    sys.modules.pop("scanned_shop", None)


def scan(kind):
    require_deterministic(kind, methods_of(kind).values())


@pytest.mark.parametrize(
    ("body", "call"),
    [
        ("time.time_ns()", "time.time_ns in Shop.run"),
        ("time.localtime()", "time.localtime in Shop.run"),
        ("datetime.now()", "datetime.now in Shop.run"),
        ("dates.date.today()", "date.today in Shop.run"),
        ("[uuid.uuid4() for _ in 'ab']", "uuid.uuid4 in Shop.run"),
        ("secrets.token_hex()", "secrets.token_hex in Shop.run"),
        ("choice('ab')", "random.choice in Shop.run"),
        ("DICE.randint(1, 6)", "random.randint in Shop.run"),
        ("random.Random().random()", "random.Random in Shop.run"),
        ("from uuid import uuid1 as new; new()", "uuid.uuid1 in Shop.run"),
        ("stamp()", "time.time in stamp"),
        ("self._draw()", "random.random in Shop._draw"),
        ("super().inherited()", "posix.urandom in Base.inherited"),
        ("order.touch()", "time.monotonic in Order.touch"),
        ("Order('tea')", "uuid.uuid4 in Order.id"),
        ("Order.of('tea')", "uuid.uuid4 in Order.id"),
        ("defaultdict(Order)", "uuid.uuid4 in Order.id"),
        ("time.strftime('%F')", "time.strftime in Shop.run"),
        ("utc_now()", "datetime.now in Shop.run"),
        ("Model()", "datetime.now in Model.at"),
        ("Struct()", "datetime.now in Struct.at"),
        ("Attrs()", "time.time in Attrs.at"),
    ],
)
def test_a_call_is_refused_until_it_is_declared(shop, body, call):
    kind = shop(body)
    with pytest.raises(TypeError, match=re.escape(f"harmless_calls = {(call,)!r}")):
        scan(kind)
    kind.harmless_calls = (call,)
    scan(kind)


@pytest.mark.parametrize(
    "body",
    [
        "self.log.random(); self.log.uuid(); self.log.now.date()",
        "self.orders.append(order); vars(order).update(item='tea')",
        "Model(At=self.log.now); Attrs(self.log.time); time.strftime('%F', time.gmtime(0))",
        "Order('tea', self.log.uuid()); Order(id=self.log.uuid()); Order(**vars(order))",
        "random.Random(self.log.index).random()",
        "time.gmtime(self.log.time); datetime.fromtimestamp(self.log.time, dates.UTC); date(2027, 1, 1)",
        "uuid.uuid5(uuid.NAMESPACE_DNS, order.item)",
        "random = self.log; random.random()",
        "logging.getLogger().info('ordered')",
    ],
)
def test_a_deterministic_command_needs_no_declaration(shop, body):
    kind = shop(body)
    assert require_deterministic(kind, methods_of(kind).values()) is None


def test_a_declaration_must_not_be_one_string(shop):
    with pytest.raises(TypeError, match=r"Shop\.harmless_calls must be a tuple of strings"):
        scan(shop("stamp()", "harmless_calls = ('time.time in stamp')"))


def test_a_node_refuses_the_default_of_a_field_before_it_stores_anything(shop, tmp_path):
    kind = shop("pass", "opened: float = field(default_factory=time.time)")
    (port,) = free_ports(1)
    refusal = pytest.raises(TypeError, match=r"Shop\.opened calls time\.time for a default, so .*: use self\.log\.time")
    with refusal, kind.node(f"127.0.0.1:{port}", data=tmp_path / "data", bootstrap=True):
        pass
    assert not [*tmp_path.glob("data/*.mdb")]


def test_a_declared_call_causes_no_warning(shop, recwarn):
    kind = shop("time.perf_counter()", "harmless_calls = ('time.perf_counter in Shop.run',)")
    with kind.in_memory() as proxy:
        proxy.run(sys.modules["scanned_shop"].Order())
    assert not recwarn.list
