"""Columns give the same bytes, values and rejections as the walkers."""

import dataclasses
import re
import sys
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from random import Random
from types import ModuleType
from typing import Annotated, Any, Literal, NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from msgspec.msgpack import Ext

from pyraft_lite.objects.codec.calls import columns, compiler
from pyraft_lite.objects.codec.calls.annotations import Schema
from pyraft_lite.objects.codec.calls.decoder import CallDecoder
from pyraft_lite.objects.codec.calls.encoder import CallEncoder
from pyraft_lite.objects.codec.calls.forms import MAX_DEPTH
from tests.objects.codec.test_any_value import Generator, Size
from tests.support.sizes import size


@dataclass
class Item:
    name: str
    count: int = 0
    tags: list[str] = field(default_factory=list)

    renamed_fields = {"a": "name"}  # noqa: RUF012


@dataclass(frozen=True, slots=True)
class Frozen:
    name: str = ""
    count: float | None = None


@attrs.frozen(cache_hash=True)
class Hashed:
    name: str
    count: int = 0


class Pair(NamedTuple):
    name: str
    count: int = 0


class Struct(msgspec.Struct):
    name: str
    count: int = 0


class Model(pydantic.BaseModel):
    name: str = ""
    count: int = 0


class Private(Model):
    _notes: list = pydantic.PrivateAttr(default_factory=list)


class Extra(Model, extra="allow"):
    pass


@dataclass
class Positive:
    name: Any
    count: Annotated[int, msgspec.Meta(gt=0)] = 1


@dataclass
class Order:
    created: datetime
    size: Size
    state: Literal["open", "paid"]
    items: dict[str, tuple[Item | None, Model]]


@dataclass
class Tree:
    children: "list[Tree] | tuple[list[list[Frozen]], ...]"


RECORDS = Item, Frozen, Hashed, Pair, Struct, Model, Private, Extra, Positive
JUNK = None, True, 0, 1.5, "", "a", "name", "SMALL", b"1", [], {}, ["name"], {"name": "x"}, {"__class__": 1}
TAGS = [Ext(0, each) for each in (b"set", b"list", b"tuple", b"dict", b"int", b":Item", b":Size", b"\xff")]


def picture(value):
    """Returns all that can be seen of a value, including the order of its attributes."""
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, map(picture, value)))
    if isinstance(value, list | tuple | deque | dict):
        return type(value), [*map(picture, value.items() if isinstance(value, dict) else value)]
    if isinstance(value, msgspec.Struct):
        return type(value), picture(msgspec.structs.astuple(value))
    if type(value).__module__ in (__name__, "generated") and not isinstance(value, Enum):
        return type(value), picture(object.__getstate__(value))
    return type(value), repr(value)


def encode(schema, value, narrow=False):
    encoder = CallEncoder(schema, narrow=narrow)
    return encoder.encode([value])[0], encoder.is_plain, encoder.warning


def decode(schema, data, is_result=False):
    decoder = CallDecoder(schema, is_result=is_result)
    return picture(decoder.unpack([msgspec.msgpack.decode(data)])), decoder.has_defaults


def on_both_paths(convert, *arguments):
    """Returns the outcome, after checking that it is the same with columns for all containers and for none."""
    outcomes = []
    for fewest in (1, sys.maxsize):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(compiler, "FEWEST", fewest)
            patch.setattr(columns, "BATCH", 3)
            try:
                outcomes.append(convert(*arguments))
            except Exception as error:
                outcomes.append((None, repr(error), vars(error)))
    by_columns, by_walker = (re.sub(r" at 0x\w*", "", repr(each)) for each in outcomes)
    assert by_columns == by_walker, arguments
    return outcomes[0]


def corrupt(random, packed):
    """Returns a copy of decoded MessagePack with one part replaced, added or removed."""
    junk = random.choice([*JUNK, *TAGS])
    if type(packed) not in (list, dict) or not packed or random.random() < 0.05:
        return junk
    packed, choice = packed.copy(), random.random()
    place = random.choice([*packed] if type(packed) is dict else range(len(packed)))
    if choice < 0.8:
        packed[place] = corrupt(random, packed[place])
    elif choice < 0.87:
        del packed[place]
    elif type(packed) is list:
        packed.append(junk)
    else:
        packed[random.choice(["a", "count", "other", 1])] = packed.pop(place) if choice < 0.94 else junk
    return packed


def compare(random, schema, values):
    data, *_ = on_both_paths(encode, schema, values, random.random() < 0.5)
    if data is not None:
        on_both_paths(decode, schema, data)
        for _ in range(10):
            packed = msgspec.msgpack.decode(data)
            for _ in range(random.choice((1, 1, 2))):
                packed = corrupt(random, packed)
            on_both_paths(decode, schema, msgspec.msgpack.encode(packed), random.random() < 0.5)


@pytest.mark.filterwarnings("ignore:The re.TEMPLATE")  # A corrupt pattern may have that flag.
def test_both_paths_agree_on_generated_annotations(monkeypatch):
    for seed in range(size(100, 1500)):
        monkeypatch.setitem(sys.modules, "generated", ModuleType("generated"))
        generator = Generator(seed, sys.modules["generated"])
        annotation, make = generator.annotation(depth=seed % 4)
        _, make_other = generator.annotation(depth=seed % 2)
        schema = Schema([list[annotation] | dict[int, annotation]], 1)
        compare(generator.random, schema, [make() for _ in range(5)])
        compare(generator.random, schema, {1: make(), 2: make()})
        compare(generator.random, schema, [make(), make_other()])


def make_record(random, kind):
    record = kind(name=random.choice(["", "x"]), **random.choice([{}, {"count": 0}, {"count": 1}]))
    if hasattr(record, "__dict__") and random.random() < 0.1:
        old = vars(record).pop(random.choice(["name", "count", "other"]), None)
        vars(record)[random.choice(["name", "count", "other"])] = random.choice([old, old, False, 2**70, (), len])
    return record


@pytest.mark.parametrize("kind", RECORDS)
def test_both_paths_agree_on_defaults_and_changed_attributes(kind):
    schema = Schema([list[kind]], 1)
    for random in map(Random, range(size(40, 500))):
        compare(random, schema, [make_record(random, kind) for _ in range(random.randint(1, 4))])


@pytest.mark.parametrize("numbers", [[1, 2], [0.5, 1], [2**70], [10**400], [True]])
def test_both_paths_agree_on_integers_in_the_place_of_floats(numbers):
    model = pydantic.create_model("Prices", prices=(list[float], ...))
    for hint in list[float], list[float] | list[int], list[float | Literal[1]]:
        compare(Random(0), Schema([hint], 1), numbers)
    compare(Random(0), Schema([list[model]], 1), [model.model_construct(prices=numbers)])


def test_both_paths_agree_on_the_depth_limit():
    schema, trees, accepted = Schema([list[Tree]], 1), ([[Frozen()]],), []
    packed = [Ext(0, b"tuple"), [[[Ext(0, b":Frozen"), {"name": "", "count": None}]]]]
    for _ in range(MAX_DEPTH // 2 + 2):
        trees, packed = [Tree(trees)], [[Ext(0, b":Tree"), {"children": packed}]]
        accepted.append(on_both_paths(encode, schema, trees)[0] is not None)
        on_both_paths(decode, schema, msgspec.msgpack.encode(packed))
    assert {*accepted} == {True, False}


def test_usual_records_bypass_the_walkers_in_bounded_batches(monkeypatch):
    order = Order(datetime(2026, 1, 2, tzinfo=UTC), Size.SMALL, "open", {"a": (Item("x"), Model(count=0))})
    orders = [order, dataclasses.replace(order, items={"a": (None, Model()), "b": (Item("y", 1), Model())})] * 300
    schema, sizes, by_group = Schema([list[Order]], 1), [], columns.by_group
    monkeypatch.delattr(CallEncoder, "_record")
    monkeypatch.delattr(CallDecoder, "_own")
    monkeypatch.setattr(columns, "by_group", lambda keys, *rest: sizes.append(len(keys)) or by_group(keys, *rest))
    assert decode(schema, encode(schema, orders)[0]) == (picture([orders]), False)
    assert max(sizes) == columns.BATCH


def test_the_exception_of_a_signal_handler_is_not_swallowed(monkeypatch):
    def interrupt(*_):
        raise TimeoutError

    monkeypatch.setattr(columns, "by_group", interrupt)
    with pytest.raises(TimeoutError):
        encode(Schema([list[Item]], 1), [Item("x")] * 100)
