"""Equal states have equal digests on all nodes, and different states do not."""

import gc
import logging
import os
import subprocess
import sys
import tracemalloc
from collections import Counter, OrderedDict, defaultdict, deque
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime, timezone
from decimal import Decimal
from functools import cached_property, partial
from http import HTTPStatus
from ipaddress import ip_address, ip_interface, ip_network
from itertools import combinations, pairwise
from pathlib import Path
from random import Random
from types import ModuleType, SimpleNamespace
from typing import Any, Generic, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state import digests
from pyraft_lite.objects.codec.state.codec import StateCodec
from pyraft_lite.objects.codec.state.digests import BUDGET, Round, Slice, choose_share, compare
from tests.objects.codec.state.test_codec import (
    Animal,
    Bag,
    Cents,
    Dog,
    Frozen,
    Person,
    Place,
    Slotted,
    Stack,
    Struct,
    Visits,
)
from tests.objects.codec.test_any_value import LEAVES, Generator
from tests.support.isolation import in_quiet_process
from tests.support.sizes import size

T = TypeVar("T")

EQUAL, DIFFERENT, SKIPPED = {}, {"value": "different"}, {"value": "not compared"}


@dataclass
class Box(Replicated):
    value: Any = None
    other: Any = None


@dataclass(slots=True)
class Item:
    name: Any
    count: Any = 0
    unset: int = field(init=False, repr=False)
    hits: int = field(default=0, compare=False)


@attrs.define
class Point:
    x: Any
    hits: int = attrs.field(default=0, eq=False)


class Page(pydantic.BaseModel, Generic[T], extra="allow"):
    content: T


class Plain:
    def __init__(self, content):
        self.content = content

    @cached_property
    def text(self):
        return str(self.content)


class Recent(OrderedDict):
    def __getitem__(self, key):
        self.move_to_end(key)
        return super().__getitem__(key)


def with_attributes(value, **attributes):
    vars(value).update(attributes)
    return value


def awkward():
    """Returns values that all differ."""
    moved = OrderedDict(a=1, b=2)
    moved.move_to_end("a")
    return [
        *(each for kind, values in LEAVES.items() if isinstance(kind, type) for each in values),
        *(None, float("nan"), 7**9000, bytearray(b"1"), range(3), range(4), slice(3), timezone.min, Cents(1), Cents(2)),
        *([], (), set(), frozenset(), {}, deque(), deque(maxlen=2), Counter(), [[], 1], [[1]], {"a", 1, (2,)}),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, OrderedDict(a=1, b=2), moved, Recent(a=1, b=2), defaultdict(list, a=[])),
        *(Bag(a=1), with_attributes(Bag(a=1), note=1), Place(1), Place(1, 1), (1, 0)),
        *(Animal("x"), Dog("x"), Slotted([1]), Frozen(1), Struct(1), Item(1), Item(1, 1), Point(1), Point(2)),
        *(Page(content=1), Page[int](content=2), Page(content=1, more=1), Plain(1), Plain(2), Stack(1), Stack(2)),
        *(Random(1), Random(2), ValueError(1), ValueError(2), KeyError(1), OSError(2, "x", "y"), AttributeError("x")),
        *(int, Animal, Dog, awkward, with_attributes, partial(deque, maxlen=1), partial(deque, maxlen=2)),
        *(ip_address("::ffff:1.2.3.4"), ip_address("1.2.3.4"), ip_interface("::1/8"), ip_network("10.0.0.0/8")),
        *(HTTPStatus(422), SimpleNamespace(a=1), {Person("a"), Person("b")}, {Person("a"), Person("c")}),
    ]


def generated(random):
    """Returns a state, and the lists in it."""
    leaves, lists = awkward(), []
    keys = [1, "a", "b", (1, "c"), Frozen(2), Place("d"), UUID(int=3), Decimal(4), frozenset("ef"), Path("g"), None]

    def make(depth):
        if not depth:
            return random.choice(leaves)
        lists.append(items := [make(random.randrange(depth)) for _ in range(random.randrange(6))])
        size = random.choice((3, 3, 3, 300, 1100))
        return random.choice(
            [
                lambda: items,
                lambda: random.choice((Plain, Item, Point, Place, Struct, Frozen))(items),
                lambda: {random.choice(keys): items, **{f"k{number}": Item(number) for number in range(size)}},
                lambda: deque([items, {(number, random.choice(keys)) for number in range(size)}]),
                lambda: [items, {Person(str(number), next=[Random(1)] * (size == 3)) for number in range(9)}],
                lambda: (items, "é" * size * 400),
                lambda: Page(content=items),
            ]
        )()

    lists.append(value := [make(4) for _ in range(3)])
    return Box([value, lists], make(1)), lists


def restored(state):
    codec = StateCodec(type(state)())
    return codec.decode(codec.encode(state))


def outcome(first, second, share=lambda: BUDGET, command=lambda state, step: None):
    """Compares two states as two nodes do, in both directions. Returns the fields that are not equal."""
    rounds, found, step = (Round(first), Round(second)), {}, 0
    while not all(each.is_done for each in rounds):
        size, step = share(), step + 1
        own, theirs = (msgspec.msgpack.decode(msgspec.msgpack.encode(r.advance(size)), type=Slice) for r in rounds)
        for different, skipped in (compare(own, theirs, type(first)), compare(theirs, own, type(second))):
            found = dict.fromkeys(skipped, "not compared") | dict.fromkeys(different, "different") | found
        for state in (first, second):
            command(state, step)
    return found


def slices(state, known=None):
    walk, found = Round(state), []
    while not walk.is_done:
        found.append(walk.advance(choose_share(walk, known or {})))
    return found


@pytest.mark.parametrize("seed", size((3, 7, 8), range(10)))
def test_a_restored_or_copied_state_is_equal_while_commands_run(seed):
    steps = set()

    def command(state, step):
        steps.add(step)
        random = Random(step)
        items = random.choice(state.value[1])
        for each in items:
            if type(each) is dict and len(each) > 2:
                each[f"new{step}"] = each.pop(f"k{step}", None)
            elif type(each) is list and len(each) == 2 and type(each[1]) is set:
                for person in each[1]:
                    person.name += "x"
        items.append(step)

    random = Random(seed)
    state, _ = generated(random)
    assert slices(state) == slices(state) == slices(restored(state)) == slices(deepcopy(state))
    assert outcome(state, restored(state), lambda: random.choice((1, 500, 9000)), command) == EQUAL
    assert len(steps) > 2, "commands ran between the slices"


@pytest.mark.parametrize("seed", size(range(5), range(10)))
def test_a_single_mutation_is_found(seed):
    random = Random(seed)
    state, lists = generated(random)
    items, (old, new) = random.choice(lists[:-1]), random.sample(awkward(), 2)
    state.value, state.other = state.value[0], None
    items.insert(place := random.randint(0, len(items)), old)
    before = restored(state)
    items[place] = new
    assert outcome(before, state, lambda: random.randrange(BUDGET)) == DIFFERENT


def test_values_of_generated_classes_are_equal_after_a_restart(monkeypatch):
    for seed in range(size(20, 60)):
        monkeypatch.setitem(sys.modules, "generated", ModuleType("generated"))
        _, make = Generator(seed, sys.modules["generated"]).annotation(depth=4)
        state = Box([make() for _ in range(5)])
        assert outcome(state, restored(state)) == EQUAL, seed


def test_all_awkward_values_differ_from_each_other_but_not_from_their_copies():
    found = [(value, *slices(Box(value))) for value in awkward()]
    for value, own in found:
        assert compare(own, *slices(restored(Box(value))), Box) == ([], {}), type(value)
    for (a, own), (b, theirs) in combinations(found, 2):
        has_other_attributes = type(a) is type(b) is Bag
        assert compare(own, theirs, Box)[0] == ([] if has_other_attributes else ["value"]), (type(a), type(b))


@pytest.mark.parametrize("make", [list, set, deque, dict.fromkeys, lambda keys: {each: Item(each) for each in keys}])
@pytest.mark.parametrize("place", [0, 1500, 2999])
def test_a_difference_in_a_large_container_is_found(make, place):
    keys = [*map(str, range(3000))]
    changed = [*keys[:place], "x", *keys[place + 1 :]]
    assert outcome(Box(make(keys)), Box(make(changed)), lambda: 2000) == DIFFERENT
    assert Round(Box(make(keys))).advance(1) != Round(Box(make(keys[1:]))).advance(1)


def test_caches_and_sharing_do_not_count():
    cached, row = Plain(1), (*range(20_000),)
    assert cached.text == "1"
    first = [cached, Item(1, hits=5), Point(1, 5), with_attributes(Animal(), made=1), float("nan"), row, row]
    second = [Plain(1), Item(1), Point(1), Animal(), -float("nan"), (*range(20_000),), (*range(20_000),)]
    assert slices(Box(first)) == slices(Box(second))


def test_digests_do_not_change_the_state():
    state = Visits()
    state.pages["a"].hits["x"] += 1
    state.nested = Recent((number, defaultdict(list)) for number in range(3000))
    before = repr(state)
    assert outcome(state, restored(state)) == EQUAL
    assert repr(state) == before


def test_all_stored_attributes_count_in_a_class_without_fields():
    class Undeclared(Replicated):
        def __init__(self):
            self.value, self.logger = [], logging.getLogger("undeclared")

    first, second = Undeclared(), Undeclared()
    assert outcome(first, second) == EQUAL
    second.value.append(1)
    assert outcome(first, second) == DIFFERENT


def test_chains_and_cycles_are_compared():
    state = Box([Person(str(number)) for number in range(1200)])
    for person, following in pairwise(state.value):
        person.next, following.friends = following, [person, state]
    state.value, last = state.value[0], state.value[-1]
    state.other = {Person(str(number)) for number in range(5)}
    for parent in state.other:
        parent.friends = {Person(str(number), next=parent) for number in range(5)}
    copy = restored(state)
    assert outcome(state, copy) == EQUAL
    last.name = "changed"
    assert outcome(state, copy) == DIFFERENT


def test_fields_that_cannot_be_walked_are_not_compared(monkeypatch):
    for limit in ("BUDGET", "_STEP"):
        monkeypatch.setattr(digests, limit, getattr(digests, limit) // size(10, 1))
    doubled, people = (), [Person(str(number)) for number in range(30)]
    for person in people:
        doubled, person.next = (doubled, doubled), [*people]
    for value in (doubled, people, {*people}, {Person(str(number)) for number in range(2000)}, (_ for _ in ())):
        found = outcome(Box(value, 1), Box(value, 2))
        assert found == SKIPPED | {"other": "different"}


def version(monkeypatch, source, value):
    """Returns the first slice of a version of a program, and a function that compares it as that version does."""
    module = ModuleType("program")
    monkeypatch.setitem(sys.modules, "program", module)
    imports = "from dataclasses import *\nfrom enum import *\nfrom typing import *\n"
    exec(f"{imports}@dataclass\nclass Root:\n value: object\n{source}", vars(module))
    (own,) = slices(module.Root(eval(value, vars(module))))

    def compare_with(theirs):
        monkeypatch.setitem(sys.modules, "program", module)
        return compare(own, theirs, module.Root)

    return own, compare_with


CAT, DOG = (f"@dataclass\nclass {name}:\n name: str = 'x'\n" for name in ("Cat", "Dog"))


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        ("", " added: int = 0", "1"),
        (CAT, CAT + " toys: list = field(default_factory=list)", "[[Cat()] * 100]"),
        (CAT, DOG + "Cat = Dog", "Cat()"),
        (CAT, DOG + "Cat = Dog", "Cat"),
        (CAT + DOG, DOG + "Cat = Dog", "Cat()"),
        ("class S(Enum):\n OPEN = 1", "class S(Enum):\n ACTIVE = 1\n OPEN = 1", "S.OPEN"),
        ("S = IntEnum('S', 'A B')", "S = IntEnum('S', 'NEW A B')", "S.A"),
        ("class P(NamedTuple):\n x: int", "class P(NamedTuple):\n x: int\n y: int = 0", "P(1)"),
        ("class P: pass", "class P:\n def __init__(self): self.x = 1", "P()"),
        ("def old(): pass", "def new(): pass\nold = new", "old"),
    ],
)
def test_different_versions_are_not_compared(old, new, value, monkeypatch):
    (first, compare_first), (second, compare_second) = (version(monkeypatch, each, value) for each in (old, new))
    for different, skipped in (compare_first(second), compare_second(first)):
        assert (different, len(skipped)) == ([], 1)


def test_a_small_state_needs_one_slice_and_a_large_one_few():
    small = Box([Item(number) for number in range(500)], [*range(1000)])
    walk = Round(small)
    walk.advance(BUDGET)
    assert len(slices(small)) == len(slices(small, walk.costs)) == 1
    large = Box({str(number): Animal(str(number)) for number in range(10_000)}, [Item(1)] * 10_000)
    walk = Round(large)
    walk.advance(choose_share(walk, {}))
    assert BUDGET / 2 < sum(walk.costs.values()) < 2 * BUDGET
    assert 2 < len(slices(Box(large.value))) <= 8


@in_quiet_process
def test_a_round_leaves_no_memory_behind():
    state = Box([Animal(str(number)) for number in range(10_000)], {datetime.now(UTC), Person()})
    slices(Box(Animal(), state.other))
    gc.collect()
    tracemalloc.start()
    Round(state).advance(BUDGET)
    assert gc.collect() == 0
    assert tracemalloc.get_traced_memory()[0] < 20_000


def all_slices():
    states = [generated(Random(seed))[0] for seed in size((3, 7), range(2))]
    return msgspec.json.encode([*map(slices, [*states, Box(awkward(), {*map(str, range(1100))})])])


def test_a_process_with_a_different_hash_seed_agrees():
    program = "from tests.objects.codec.state.test_digests import *; sys.stdout.buffer.write(all_slices())"
    root, environment = Path(__file__).parents[4], os.environ | {"PYTHONHASHSEED": "48"}
    assert subprocess.check_output([sys.executable, "-c", program], cwd=root, env=environment) == all_slices()


@pytest.mark.parametrize("make", [list, set, deque, dict.fromkeys, OrderedDict.fromkeys, Counter])
def test_a_spot_check_equals_the_first_slice_of_a_round(make):
    state = Box(make(range(BUDGET + 1000)))
    assert Round(state, is_spot=True).advance(BUDGET) == Round(state).advance(BUDGET)
