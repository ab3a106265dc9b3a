"""A restore runs the ``__post_init__`` of a Struct, which neither changes nor duplicates the stored objects."""

from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import attrs
import msgspec
import numpy
import pydantic
import pytest
from sortedcontainers import SortedDict, SortedList

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state.codec import StateCodec

HOOKS = []


class Box(msgspec.Struct):
    item: Any
    other: Any = None

    def __post_init__(self):
        for hook in HOOKS:
            hook(self.item)


@dataclass
class Shelf(Replicated):
    box: Any = None


@dataclass
class Line:
    tags: list


@attrs.frozen
class Slotted:
    tags: list


class Model(pydantic.BaseModel):
    tags: list


class Inner(msgspec.Struct):
    tags: list


class Settings(dict):
    def __getattr__(self, name):
        if name not in self:
            raise AttributeError(name)
        return self[name]


class Account:
    def __getstate__(self):
        return 1

    def __setstate__(self, state):
        Account.latest = self


Named = namedtuple("Named", "tags")


@pytest.fixture
def restore(monkeypatch, caplog):
    def run(item, hook, other=None):
        codec = StateCodec(Shelf())
        HOOKS.clear()
        parts = codec.encode(Shelf(Box(item, other)))
        monkeypatch.setitem(globals(), "HOOKS", [hook])
        restored = codec.decode(parts).box.item
        assert not caplog.messages
        return restored

    return run


with_and_without_copies = pytest.mark.parametrize("other", [None, deque()])


@with_and_without_copies
@pytest.mark.parametrize(
    ("item", "hook"),
    [
        *((kind(tags=[1]), lambda x: x.tags.append(2)) for kind in (Line, Slotted, Model, Inner, Settings, Named)),
        *((kind({1: 1}), lambda x: x.clear()) for kind in (list, set, dict, deque, Counter, OrderedDict, bytearray)),
        *((kind({1: 1}), lambda x: x.clear()) for kind in (SortedDict, SortedList)),
        (defaultdict(list), lambda x: x["new"]),
        (SortedDict(a=Line([1])), lambda x: x["a"].tags.clear()),
        (SimpleNamespace(tags=[1]), lambda x: x.tags.clear()),
        (deque([1], maxlen=1), lambda x: x.append(2)),
        (([1],), lambda x: x[0].clear()),
        (numpy.ones(2), lambda x: x.fill(0)),
        ([date.min, Decimal(1), HTTPStatus.OK, Path("a"), UUID(int=1), range(2), int, len, 1j], repr),
    ],
)
def test_the_changes_of_a_hook_are_discarded(restore, item, hook, other):
    seen = []
    assert repr(restore(item, lambda x: (seen.append(repr(x)), hook(x)), other)) == repr(item)
    assert seen == [repr(item)]


@with_and_without_copies
def test_an_object_with_pickle_hooks_is_loaded_once(restore, other):
    assert restore(Account(), repr, other) is Account.latest
    assert restore(SortedDict(a=Account()), repr, other)["a"] is Account.latest


def test_an_index_that_a_hook_fills_refers_to_the_stored_records(restore):
    index = []
    assert restore([Line([])], index.extend)[0] is index[0]
