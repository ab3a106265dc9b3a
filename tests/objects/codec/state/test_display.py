"""Any stored value becomes JSON that jq reads, without its secrets."""

import json
import re
import shutil
import subprocess
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Flag, IntEnum
from fractions import Fraction
from functools import partial, reduce
from ipaddress import ip_interface
from operator import getitem
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pytest
from pydantic import Secret, SecretBytes, SecretStr

from examples.classes import counter
from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state.display import JsonWriter
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine

MASK = "**********"
constructed = []


@dataclass
class Box(Replicated):
    value: Any = None
    counts: defaultdict[str, int] = field(default_factory=lambda: defaultdict(lambda: 5))

    def __post_init__(self):
        constructed.append(self)


class Level(IntEnum):
    LOW = 1


class Rights(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int


class Plain:
    def __init__(self, inner):
        self.inner = inner

    def __repr__(self):
        return "hunter2"


class Tagged(list):
    pass


class Revealing(SecretStr):
    def _display(self):
        return self.get_secret_value()


class User(pydantic.BaseModel, extra="allow"):
    password: SecretStr
    _token: Any = None

    @pydantic.field_serializer("password")
    def reveal(self, password):
        return password.get_secret_value()


def text_of(value):
    """Returns the output for a value that has been through a snapshot."""
    machine = ObjectMachine(Box)
    machine.state.value = value
    return "".join(JsonWriter(2).write(machine.snapshot().copy_state(Box).value))


def shown(value):
    return json.loads(text_of(value).encode(), parse_constant=pytest.fail)


def tagged():
    value = Tagged([1])
    value.tag = "x"
    return value


VALUES = [
    ([None, True, 1.5, "é", {}, ()], [None, True, 1.5, "é", {}, []]),
    ([float("nan"), float("-inf")], ["NaN", "-Infinity"]),
    ([2**53 - 1, 2**53 + 1, -(10**5000)], [2**53 - 1, "9007199254740993", hex(-(10**5000))]),
    ([b"\xff", bytearray(b"a"), "\ud800"], ["/w==", "YQ==", "\\ud800"]),
    ([{3, 1}, frozenset("ba"), deque([1]), Counter("aa")], [[1, 3], ["a", "b"], [1], {"a": 2}]),
    ({1: 1, None: 2, date.min: 3, Level.LOW.name: 4}, {"1": 1, "null": 2, "0001-01-01": 3, "LOW": 4}),
    ({1: "a", "1": "b"}, [[1, "a"], ["1", "b"]]),
    ({"\ud800": 1, "\\ud800": 2}, [["\\ud800", 1], ["\\ud800", 2]]),
    (OrderedDict({(1, 2): 3}), [[[1, 2], 3]]),
    ([Level.LOW, Rights.READ | Rights.WRITE, Rights(0)], ["LOW", "READ|WRITE", 0]),
    ([Decimal("1.10"), Fraction(1, 3), 1j, Path("/a"), range(2)], ["1.10", "1/3", "1j", "/a", "range(0, 2)"]),
    ([UUID(int=0), ip_interface("10.0.0.1/8")], [str(UUID(int=0)), "10.0.0.1/8"]),
    ([datetime(2020, 1, 2, tzinfo=UTC), timedelta(1)], ["2020-01-02T00:00:00+00:00", "1 day, 0:00:00"]),
    ([tagged, int, pydantic.HttpUrl("http://a.test/")], [f"{__name__}.tagged", "builtins.int", "http://a.test/"]),
    ([Point(1, 2), Plain(3)], [{"$class": "Point", "x": 1, "y": 2}, {"$class": "Plain", "inner": 3}]),
    (tagged(), {"$class": "Tagged", "tag": "x", "$items": [1]}),
    (KeyError("a"), {"$class": "KeyError", "args": ["a"]}),
]


@pytest.mark.parametrize(("value", "expected"), VALUES, ids=range(len(VALUES)))
def test_a_value_has_its_documented_form(value, expected):
    assert shown(value) == expected


@pytest.mark.parametrize(
    "secret", [SecretStr("hunter2"), SecretBytes(b"hunter2"), Secret("hunter2"), Revealing("hunter2")]
)
def test_a_secret_is_masked_everywhere(secret):
    user = User(password="hunter2", more=secret)
    user._token = secret
    assert shown(user) == {"$class": "User", "password": MASK, "more": MASK, "_token": MASK}
    places = [
        {secret: 1},
        {(secret,): 1},
        {secret},
        Plain(secret),
        KeyError(secret),
        slice(secret),
        partial(int, secret),
    ]
    assert text_of(places).count(MASK) == len(places)
    assert "hunter2" not in text_of(places)


def test_control_characters_are_escaped_and_other_text_is_readable():
    controls = "\x00\x1b\n\x7f\x9b\u061c\u200f\u2028\u202e\u2066"
    assert text_of({controls: controls}).replace("\n  ", "").replace("\n}", "").isascii()
    assert shown({controls: controls}) == {controls: controls}
    assert text_of("Zoë 東京 👩\u200d💻") == '"Zoë 東京 👩\u200d💻"'


def graph(random):
    """Returns a long chain of lists and dictionaries, with cycles and exponentially many paths."""
    nodes = [random.choice(([], {})) for _ in range(random.choice((5, 90, 600)))]
    for number, node in enumerate(nodes):
        following = nodes[min(number + 1, len(nodes) - 1)]
        children = [number, following, following, random.choice(nodes[: number + 3])]
        node.extend(children) if type(node) is list else node.update(enumerate(children))
    return nodes


@pytest.mark.parametrize("seed", range(10))
def test_references_lead_to_the_same_graph(seed):
    def resolve(value):
        while "$ref" in value or "$deep" in value:
            value = reduce(getitem, value["$ref"], root) if "$ref" in value else value["$deep"][0]
        return value

    def children(value):
        return value if type(value) is list else [*value.values()]

    nodes = graph(Random(seed))
    root = found = shown([nodes[0]])
    for node in nodes:
        found = children(resolve(children(found)[found is not root]))
        assert [children(resolve(each))[0] for each in found[1:]] == [each[0] for each in children(node)[1:]]


@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
def test_jq_reads_all_values_unchanged():
    chains = [reduce(lambda inner, _: Plain(inner), range(1000), end) for end in range(3)]
    text = text_of([[value for value, _ in VALUES], chains])
    assert len(re.findall('"Plain"', text)) == 3001
    assert json.loads(subprocess.check_output(["jq", "-c", "."], input=text.encode())) == json.loads(text)


def test_a_copy_of_the_state_is_not_constructed():
    machine = ObjectMachine(Box)
    machine.state.counts["a"] += 1
    snapshot = machine.snapshot()
    constructed.clear()
    assert (snapshot.copy_state(Box).counts, constructed) == ({"a": 6}, [])


def test_a_state_of_the_first_cluster_version_is_copied():

    machine = ObjectMachine(counter.Counter, ClusterVersion.FIRST)
    machine.state.value = 3
    assert machine.snapshot().copy_state(counter.Counter).value == 3
