"""A value that a call accepts can be replayed, snapshotted, restored, compared and shown, on any node."""

import json
import re
import sys
import zoneinfo
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta, timezone
from functools import cached_property
from importlib.resources import files
from types import ModuleType
from typing import ClassVar, NamedTuple, Optional

import attrs
import msgspec
import pydantic
import pytest

from pyraft_lite import Replicated, command
from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.state.digests import BUDGET, Round, compare
from pyraft_lite.objects.codec.state.display import JsonWriter
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Command
from pyraft_lite.objects.methods import methods_of
from tests.objects.codec.calls.test_encoder import arrives, echo_class, rejection
from tests.objects.codec.state.test_codec import Box, machine_with, restart, restored
from tests.objects.codec.test_any_value import Generator, picture
from tests.objects.machine.logs import Log
from tests.support.sizes import size


def on_all_paths(annotation, values):
    """Returns the values as a caller, a leader and a restarted follower have them, after comparing the nodes."""
    kind = echo_class(annotation)
    leader, follower, results = Log(ObjectMachine(kind)), Log(ObjectMachine(kind)), []
    for number, value in enumerate(values, 1):
        arguments = msgspec.Raw(methods_of(kind)["echo"].encode_arguments([value], {}))
        leader.machine.check("echo", arguments, is_command=True)
        results.append(leader.call(number, "echo", value))
        follower.apply(Command(follower.session, number, 0, "echo", arguments))
    states = leader.machine.state, restored(follower.machine, kind)
    different, _ = compare(*(Round(each).advance(100 * BUDGET) for each in states), kind)
    assert different == []
    shown = ["".join(JsonWriter().write(each.seen)) for each in states]
    assert len(json.loads(shown[0])) == len(json.loads(shown[1])) == len(values)
    return results, states[0].seen, states[1].seen


@pytest.mark.parametrize("seeds", size([range(1000, 1040)], [range(1000, 1150), range(1150, 1300)]), ids=str)
def test_an_accepted_value_takes_all_paths(seeds, monkeypatch):
    for seed in seeds:
        monkeypatch.setitem(sys.modules, "generated", ModuleType("generated"))
        annotation, make = Generator(seed, sys.modules["generated"]).annotation(depth=3)
        values = [[make() for _ in range(count)] for count in (1, 12)]
        for found in on_all_paths(list[annotation], values):
            assert picture(found) == picture(values), (seed, annotation)


class ModelLink(pydantic.BaseModel, frozen=True):
    rest: "ModelLink | None"


@attrs.define
class AttrsLink:
    rest: "AttrsLink | None"


@dataclass(frozen=True)
class DataclassLink:
    rest: "DataclassLink | None"


class StructLink(msgspec.Struct):
    rest: "StructLink | None"


class TupleLink(NamedTuple):
    rest: Optional["TupleLink"]


class Thread(pydantic.BaseModel):
    replies: deque["Thread"] | list["Thread"]


def chain_of(link, length):
    value = None
    for _ in range(length):
        value = link(rest=value)
    return value


@pytest.mark.parametrize("link", [ModelLink, AttrsLink, DataclassLink, StructLink, TupleLink])
def test_the_deepest_argument_can_be_stored(link):
    depth = 98 if link is ModelLink else 99  # A model has the set of its chosen fields.
    for (value,) in on_all_paths(link, [chain_of(link, depth)]):
        for _ in range(depth):
            assert type(value) is link
            value = value.rest
        assert value is None
    assert "nested 100 levels deep" in rejection(link, chain_of(link, depth + 1))


@pytest.mark.parametrize("container", [list, deque])
def test_the_deepest_model_with_containers_can_be_stored(container):
    value = Thread(replies=container())
    for _ in range(48):
        value = Thread(replies=container([value]))
    assert on_all_paths(Thread, [value]) == ([value],) * 3


@pytest.mark.parametrize("link", [ModelLink, AttrsLink, TupleLink])
def test_no_snapshot_is_written_that_is_too_deep_to_restore(link):
    with pytest.raises(TypeError, match=r"Box\.value.*(nested too deeply|recursion)"):
        machine_with(Box(chain_of(link, 160))).snapshot()


def test_a_regular_expression_that_one_node_has_compiled_compiles_on_a_deeper_stack():
    def within(frames, work):
        re.purge()
        return within(frames - 1, work) if frames else work()

    pattern = re.compile("(" * 300 + "a" + ")" * 300)
    method = methods_of(echo_class(re.Pattern))["echo"]
    data = method.encode_arguments([pattern], {})
    assert within(500, lambda: method.decode_arguments(data)) == {"value": pattern}
    assert within(500, lambda: restart(Box(pattern))).value == pattern


def test_a_regular_expression_of_post_init_comes_from_the_running_release():
    def release(text):
        @dataclass
        class Filter(Replicated):
            rules: list = field(default_factory=lambda: [re.compile(text)])

            def __post_init__(self):
                self.words = re.compile(text)

        return Filter

    found = restored(ObjectMachine(release("old")), release("new"))
    assert (found.rules, found.words) == ([re.compile("old")], re.compile("new"))


def test_a_class_may_cache_regular_expressions():
    @dataclass
    class Filter(Replicated):
        compiled: ClassVar[dict] = {}
        count: int = 1

    machine = ObjectMachine(Filter)
    Filter.compiled["a"] = re.compile("a")
    assert restored(machine, Filter).count == 1


class Patch(msgspec.Struct):
    name: str | msgspec.UnsetType = msgspec.UNSET


@pytest.mark.parametrize("value", [Patch(), memoryview(b"a"), msgspec.Raw(b"\x01"), msgspec.msgpack.Ext(1, b"a")])
def test_buffers_and_the_values_of_msgspec_can_be_stored(value):
    for (found,) in on_all_paths(list[type(value)], [[value, value]]):
        assert [(type(each), each) for each in found] == [(type(value), value)] * 2


class Settings:
    def __init__(self):
        self.values = {}

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        return self.values.setdefault(name, None)


def test_a_snapshot_does_not_ask_an_object_for_attributes_that_it_lacks():
    assert restart(Box(Settings())).value.values == {}


@pytest.mark.parametrize("wrap", [lambda x: deque([x]), lambda x: OrderedDict(a=x)])
def test_the_deepest_containers_that_can_be_written_can_be_restored(wrap):
    value = None
    for _ in range(148):
        value = wrap(value)
    assert restart(Box(value)).value == value


@pytest.mark.parametrize("key", ["localtime", "local", "/etc/localtime", "posix/Asia/Tokyo", None])
def test_a_time_zone_that_tzdata_lacks_travels_as_its_offset(key):
    with files("tzdata").joinpath("zoneinfo/Asia/Tokyo").open("rb") as file:
        zone = zoneinfo.ZoneInfo.from_file(file, key)
    expected = datetime(2027, 1, 1, 12, tzinfo=timezone(timedelta(hours=9)))
    for found in on_all_paths(list[datetime], [[expected.replace(tzinfo=zone)] * 10]):
        assert repr(found) == repr([[expected] * 10])
    for annotation, value in ((zoneinfo.ZoneInfo, zone), (time, time(12, tzinfo=zone))):
        assert rejection(annotation, value).startswith(f"value: the time zone {key!r} is not in tzdata")


@attrs.define
class Basket:
    prices: list[int]

    @cached_property
    def total(self):
        return sum(self.prices)


@pytest.mark.parametrize("is_cached", [False, True])
def test_a_cached_property_of_an_attrs_class_does_not_travel(is_cached):
    basket = Basket([1, 2])
    assert not is_cached or basket.total == 3
    for (found,) in on_all_paths(Basket, [basket]):
        found.prices.append(100)
        assert found.total == 103


@attrs.frozen(cache_hash=True)
class Salted:
    name: str = attrs.field(eq=lambda name: name + Salted.salt)
    salt = "one process"


@attrs.frozen(cache_hash=True, slots=False)
class Label:
    name: str


def test_a_cached_hash_does_not_travel(monkeypatch):
    method = methods_of(echo_class(Salted))["echo"]
    (value,) = {Salted("a")}
    data = method.encode_arguments([value], {})
    monkeypatch.setattr(Salted, "salt", "another process")
    assert method.decode_arguments(data)["value"] in {Salted("a")}


def test_an_object_that_has_cached_its_hash_can_be_sent_and_stored():
    assert on_all_paths(set[Label], [{Label("a")}]) == ([{Label("a")}],) * 3
    assert arrives(Label, *{Label("a")}) in {Label("a")}


def test_the_factory_of_a_new_private_attribute_gets_the_data(monkeypatch):
    class Old(pydantic.BaseModel):
        email: str

    class New(Old):
        _domain: str = pydantic.PrivateAttr(default_factory=lambda data: data["email"].partition("@")[2])

    Old.__qualname__ = "Member"
    monkeypatch.setitem(globals(), "Member", Old)
    machine = machine_with(Box(Old(email="ada@example.com")))
    parts = machine.codec.encode(machine.state)
    monkeypatch.setitem(globals(), "Member", New)
    assert machine.codec.decode(parts).value._domain == "example.com"


def shop(order, *, has_note=False):
    @dataclass
    class Shop(Replicated):
        if has_note:

            @command
            def place(self, order: order, note: str) -> None: ...

        else:

            @command
            def place(self, order: order) -> None: ...

    return Shop


Order = msgspec.defstruct("Order", [("amount", int)])


@pytest.mark.parametrize(
    ("old", "value", "new", "name"),
    [
        (Order, Order(1), shop(msgspec.defstruct("Order", [("amount", int), ("buyer", str)])), "order.buyer"),
        (Order, Order(1), shop(Order, has_note=True), "note"),
        (int, 1, shop(int, has_note=True), "note"),
    ],
)
def test_an_older_call_in_the_log_asks_for_a_default(old, value, new, name):
    log = Log(ObjectMachine(new))
    arguments = msgspec.Raw(methods_of(shop(old))["place"].encode_arguments([value], {}))
    with pytest.raises(StorageError, match=rf" {name}: this \w+ is required; give it a default, or upgrade this node$"):
        log.apply(Command(log.session, 1, 0, "place", arguments))
