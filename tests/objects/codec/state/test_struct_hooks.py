"""A restore runs the ``__post_init__`` of a Struct, which neither changes nor duplicates the stored objects."""

import threading
from array import array
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from http import HTTPStatus
from operator import attrgetter
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import attrs
import msgspec
import numpy
import pydantic
import pytest
from sortedcontainers import SortedDict, SortedKeyList, SortedList

from pyraft_lite import Replicated
from pyraft_lite.objects.codec.state import checkpoint, decoder, struct_hooks
from pyraft_lite.objects.codec.state.checkpoint import Checkpoint, Restore
from pyraft_lite.objects.codec.state.codec import StateCodec
from tests.objects.codec.state.corpus import Customer
from tests.support.sizes import size

HOOKS = []


class Box(msgspec.Struct):
    item: Any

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
    def run(item, hook):
        codec = StateCodec(Shelf())
        HOOKS.clear()
        parts = codec.encode(Shelf(Box(item)))
        monkeypatch.setitem(globals(), "HOOKS", [hook])
        restored = codec.decode(parts).box.item
        assert not caplog.messages
        return restored

    return run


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
        (array("i", [1]), lambda x: x.append(2)),
        (Line([1]), lambda x: setattr(x, "tags", [])),
        (numpy.ones(2), lambda x: x.fill(0)),
        ([date.min, Decimal(1), HTTPStatus.OK, Path("a"), UUID(int=1), range(2), int, len, 1j], repr),
    ],
)
def test_the_changes_of_a_hook_are_discarded(restore, item, hook):
    seen = []
    assert repr(restore(item, lambda x: (seen.append(repr(x)), hook(x)))) == repr(item)
    assert seen == [repr(item)]


def test_an_object_with_pickle_hooks_is_loaded_once(restore):
    assert restore(Account(), repr) is Account.latest
    assert restore(SortedDict(a=Account()), repr)["a"] is Account.latest


def test_an_index_that_a_hook_fills_refers_to_the_stored_records(restore):
    index = []
    assert restore([Line([])], index.extend)[0] is index[0]


class Wallet:
    """Its pickle hooks omit a lock, a cache and its listeners."""

    def __init__(self):
        self.__setstate__((100, []))

    def __getstate__(self):
        return self.balance, [*self.debits]

    def __setstate__(self, state):
        self.balance, self.debits = state
        self.spent, self.listeners, self.lock = sum(self.debits), [], threading.Lock()

    def debit(self, amount):
        with self.lock:
            self.balance -= amount
            self.spent += amount
            self.debits.append(amount)


class SlottedWallet:
    __slots__ = ("balance", "debits", "listeners", "lock", "spent")
    __init__, __getstate__, __setstate__ = Wallet.__init__, Wallet.__getstate__, Wallet.__setstate__
    debit = Wallet.debit


class PlainWallet:
    def __init__(self):
        self.balance, self.debits, self.spent, self.itself = 100, [], 0, self

    def debit(self, amount):
        self.balance, self.spent = self.balance - amount, self.spent + amount
        self.debits.append(amount)


class Payment(msgspec.Struct, frozen=True):
    route: Any
    amount: int

    def __post_init__(self):
        RUNS.append(self.amount)
        wallet = self.route
        while not hasattr(wallet, "debit"):
            if isinstance(wallet, Payment):
                wallet = wallet.route
            else:
                wallet = wallet.tags if hasattr(wallet, "tags") else wallet[0]
        wallet.debit(self.amount)


class LabeledPayment(Payment, dict=True):
    def __post_init__(self):
        super().__post_init__()
        vars(self).update(label="new", lock=threading.Lock())


RUNS = []
WRAPPERS = (Line, Slotted, Inner, Named, lambda x: Model.model_construct(tags=x), lambda x: Settings(tags=x))
WRAPPERS += (lambda x: [x], lambda x: (x,), lambda x: deque([x]), lambda x: SortedDict({0: x}))


def restart(value):
    codec = StateCodec(Shelf())
    parts = codec.encode(Shelf(value))
    RUNS.clear()
    return codec.decode(parts).box


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize("seed", range(size(10, 200)))
def test_each_hook_runs_once_and_leaves_the_stored_values(monkeypatch, caplog, seed, is_deferred):
    if is_deferred:
        monkeypatch.setattr(decoder, "Restore", lambda root, _: Restore(root, linear_work=1))
        monkeypatch.setattr(checkpoint, "_MAX_CHECKS", 10**9)
    random = Random(seed)
    wallets, payments = [Wallet(), SlottedWallet(), PlainWallet()], []
    for amount in range(12):
        route = random.choice(wallets + payments[-1:])
        for wrap in random.choices(WRAPPERS, k=random.randrange(3)):
            route = wrap(route)
        payments.append(random.choice((Payment, LabeledPayment))(route, amount))
    labeled = [each for each in payments if type(each) is LabeledPayment]
    for each in labeled:
        vars(each)["label"] = "paid"
    _, found, found_labeled = restart((payments, wallets, labeled))
    assert [(x.balance, x.debits, x.spent) for x in found] == [(x.balance, x.debits, x.spent) for x in wallets]
    assert [(x.label, x.lock.locked()) for x in found_labeled] == [("paid", False)] * len(labeled)
    assert (RUNS, caplog.messages) == ([*range(12)], [])


def test_structs_that_share_a_large_object_take_linear_work(monkeypatch):
    restores = []
    monkeypatch.setattr(decoder, "Restore", lambda *a, **k: restores.append(Restore(*a, **k)) or restores[-1])
    wallet = PlainWallet()
    payments = restart([Payment(wallet, 1) for _ in range(3000)])
    assert (len(RUNS), payments[-1].route.balance) == (3000, wallet.balance)
    assert restores[0].work < 3000 * 3000 / 20


def test_structs_that_share_a_large_array_take_linear_work(monkeypatch):
    checkpoints = []
    monkeypatch.setattr(struct_hooks, "Checkpoint", lambda *a, **k: checkpoints.append(1) or Checkpoint(*a, **k))
    monkeypatch.setitem(globals(), "HOOKS", [])
    weights = numpy.ones(100_000)
    restart([Box(weights) for _ in range(200)])
    assert len(checkpoints) < 20


class Task(msgspec.Struct, dict=True):
    project: list
    number: int

    def __post_init__(self):
        self.rank = -self.number


def test_a_container_can_sort_many_structs_by_what_their_hooks_compute(caplog):
    project = [0] * 1000
    tasks = [Task(project, number) for number in range(1000)]
    _, ranking = restart((tasks, SortedKeyList(tasks, key=attrgetter("rank"))))
    assert (ranking[0].number, caplog.messages) == (999, [])


class Guest(Customer):
    key = ""


@dataclass
class Visit:
    customer: Customer

    def __hash__(self):
        return hash(self.customer.key)


@pytest.mark.parametrize("make", [Customer, Guest, lambda *x: (Guest(*x), 1), lambda *x: Visit(Customer(*x))])
@pytest.mark.parametrize("collect", [set, frozenset, dict.fromkeys, OrderedDict.fromkeys, Counter])
def test_many_keys_can_hash_what_the_hooks_of_structs_compute(monkeypatch, caplog, collect, make):
    checkpoints = []
    monkeypatch.setattr(struct_hooks, "Checkpoint", lambda *a: checkpoints.append(1) or Checkpoint(*a))
    prices = [0] * 10_000
    keys = collect(make(f"C{number}", prices) for number in range(300))
    assert (restart(keys), caplog.messages) == (keys, [])
    assert len(checkpoints) < 30


def test_many_structs_can_hash_a_new_field_that_their_hooks_compute(monkeypatch):
    def define(fields, **members):
        kind = msgspec.defstruct("Part", fields, module=__name__, namespace=members, frozen=True)
        monkeypatch.setitem(globals(), "Part", kind)
        return kind

    old = define(["sizes"])
    parts = StateCodec(Shelf()).encode(Shelf({old((number,)) for number in range(9)}))
    new = define(["sizes", ("count", int, 0)], __post_init__=lambda x: msgspec.structs.force_setattr(x, "count", 1))
    monkeypatch.setattr(decoder, "Restore", lambda root, _: Restore(root, linear_work=0))
    assert StateCodec(Shelf()).decode(parts).box == {new((number,)) for number in range(9)}


def test_an_unrelated_new_field_of_many_keys_lets_no_hook_change_shared_objects(monkeypatch, caplog):
    def define(*fields):
        members = {"__post_init__": lambda x: x.made.append(1), "__hash__": lambda _: 0}
        kind = msgspec.defstruct("Part", fields, module=__name__, namespace=members)
        monkeypatch.setitem(globals(), "Part", kind)
        return kind

    old, made = define("made"), [0] * 5000
    parts = StateCodec(Shelf()).encode(Shelf([made, [{old(made)} for _ in range(2000)]]))
    define("made", ("note", str, ""))
    assert (StateCodec(Shelf()).decode(parts).box[0], caplog.messages) == (made, [])


def test_deferred_hooks_of_nested_structs_compute_a_new_field(monkeypatch):
    def define(fields, **members):
        kind = msgspec.defstruct("Part", fields, module=__name__, namespace=members)
        monkeypatch.setitem(globals(), "Part", kind)
        return kind

    def count(part):
        part.count = len(part.parts)

    old = define(["parts"])
    parts = StateCodec(Shelf()).encode(Shelf([old([old([1, 2])]) for _ in range(3)]))
    define(["parts", ("count", int, 0)], __post_init__=count)
    monkeypatch.setattr(decoder, "Restore", lambda root, _: Restore(root, linear_work=0))
    found = StateCodec(Shelf()).decode(parts).box
    assert [(each.count, each.parts[0].count) for each in found] == [(1, 2)] * 3


def test_a_hook_can_register_with_an_object_that_does_not_store_that(restore):
    assert restore(Wallet(), lambda x: x.listeners.append("box")).listeners == ["box"]


def test_a_random_number_generator_is_reset(restore):
    assert restore(Random(1), Random.random).random() == Random(1).random()


def test_a_hook_in_a_cycle_leaves_the_stored_values():
    wallet = PlainWallet()
    wallet.payments = [Payment(wallet, 1), Payment([wallet], 2)]
    found = restart(wallet)
    assert (found.balance, found.debits, found.payments[0].route) == (97, [1, 2], found)


class Dice:
    def __init__(self):
        self.random = Random(1)

    def __getstate__(self):
        return self.random.getstate()

    def __setstate__(self, state):
        self.__init__()
        self.random.setstate(state)


@pytest.mark.parametrize(
    ("hook", "start"),
    [
        (lambda x: x.random.random(), "restoring the Dice at Shelf.box[0].item: a Struct's __post_init__"),
        (lambda x: x.missing, "restoring the Box at Shelf.box[0]: its __post_init__ raised AttributeError"),
    ],
)
def test_a_restore_warns_once_with_the_class_and_the_path(monkeypatch, caplog, hook, start):
    monkeypatch.setitem(globals(), "HOOKS", [])
    boxes = [Box(Dice()), Box(Dice())]
    HOOKS.append(hook)
    restart(boxes)
    (warning,) = caplog.messages
    assert warning.startswith(start)


def test_a_hook_that_meets_a_deleted_class_in_a_removed_field_does_not_fail_the_restore(monkeypatch):
    @dataclass
    class Emptied(Replicated):
        removed_fields = ("box",)

    monkeypatch.setitem(globals(), "HOOKS", [])
    parts = StateCodec(Shelf()).encode(Shelf(Box(Line([1]))))
    monkeypatch.delitem(globals(), "Line")
    HOOKS.append(lambda x: 1 / 0)
    assert StateCodec(Emptied()).decode(parts) == Emptied()
