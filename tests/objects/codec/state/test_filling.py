"""A rebuilt container holds the stored items, and filling it changes no attribute that was stored."""

import threading
from collections import Counter, OrderedDict, defaultdict, deque
from copy import copy
from dataclasses import dataclass
from decimal import Decimal
from random import Random

import pytest

from pyraft_lite.objects.codec.state import decoder
from tests.objects.codec.state.test_reduction import restart
from tests.support.sizes import size

BASES = (dict, OrderedDict, defaultdict, Counter, list, deque)


class Hooks:
    """Pickle hooks that omit a lock."""

    __slots__ = ()

    def __init__(self, *args):
        super().__init__(*args)
        self.unit, self.lock = "EUR", threading.Lock()

    def __getstate__(self):
        return {"unit": self.unit}

    def __setstate__(self, state):
        self.unit, self.lock = state["unit"], threading.Lock()


def define(monkeypatch, bases, members):
    kind = type("Generated", bases, {"__module__": __name__, **members})
    monkeypatch.setitem(globals(), "Generated", kind)
    return kind


def generate(monkeypatch, base, *, converts, locks, counts, indexes, has_slots, is_positional):
    """Returns a container class whose ``put`` has these traits. It stores ``count`` and ``log``, but not ``index``."""
    is_mapping = issubclass(base, dict)

    def initialize(self, *args):
        base.__init__(self, *args)
        load(self, 0, [])

    def load(self, count, log):
        self.lock, self._count, self.log, self.index = threading.Lock(), count, [*log], []

    def put(self, key, value):
        if locks:
            assert not self.lock.locked()
        if counts:
            self._count += 1
            self.log.append(key)
        if indexes:
            self.index.append(value)
        value *= 100 if converts else 1
        base.__setitem__(self, key, value) if is_mapping else base.append(self, value)

    members = {
        "__init__": initialize,
        "__getstate__": lambda x: (x._count, [*x.log]) if is_positional else {"count": x._count, "log": x.log},
        "__setstate__": lambda x, state: load(x, *(state if is_positional else state.values())),
        "put": put,
    }
    if is_mapping:
        members["__setitem__"] = put
    else:
        members["extend"] = lambda self, values: [put(self, 0, each) for each in values]
    if has_slots:
        members["__slots__"] = ("lock", "_count", "log", "index")
    return define(monkeypatch, (base,), members)


@pytest.mark.parametrize("seed", range(size(5, 50)))
@pytest.mark.parametrize("base", BASES)
def test_a_container_has_its_stored_items_and_attributes(monkeypatch, caplog, base, seed):
    random = Random(seed)
    for _ in range(8):
        names = ("converts", "locks", "counts", "indexes", "has_slots", "is_positional")
        traits = {name: random.random() < 0.5 for name in names}
        value = generate(monkeypatch, base, **traits)()
        for key in range(random.randrange(1, 5)):
            value.put(key, random.randrange(1, 1000))
        caplog.clear()
        found = restart(value)
        assert (found, [*found], found._count, found.log) == (value, [*value], value._count, value.log), traits
        if traits["converts"] and traits["indexes"] and base is not Counter:
            (warning,) = caplog.messages
            assert warning.startswith("restoring the Generated at Box.value: its methods change or reject")
        else:
            assert not caplog.messages, traits
            assert found.index == value.index or base is Counter, traits  # Its constructor bypasses ``__setitem__``.


@pytest.mark.parametrize("hooks", [(), (Hooks,)])
def test_a_counter_does_not_convert_its_items_again(monkeypatch, hooks):
    def update(self, counts):
        Counter.update(self, {key: 2 * count for key, count in (counts or {}).items()})

    value = define(monkeypatch, (*hooks, Counter), {"update": update})({"a": 1})
    value.unit = "USD"
    found = restart(value)
    assert (found, found.unit) == ({"a": 2}, "USD")


@pytest.mark.parametrize(("base", "constructor"), [(set, "__init__"), (frozenset, "__new__")])
def test_a_set_does_not_convert_its_items_again(monkeypatch, base, constructor):
    members = {
        constructor: lambda target, items: getattr(base, constructor)(target, [100 * each for each in items]),
        "__getstate__": lambda self: {"unit": self.unit},
    }
    value = define(monkeypatch, (base,), members)([1, 2])
    value.unit = "USD"
    found = restart(value)
    assert (type(found), found, found.unit) == (type(value), {100, 200}, "USD")


class Defaults(Hooks, OrderedDict):
    def __init__(self):
        super().__init__({"theme": "light"})


@pytest.mark.parametrize("items", [{}, {"font": "serif"}])
def test_a_deleted_default_of_a_constructor_stays_deleted(items):
    value = Defaults()
    value.clear()
    value.update(items)
    assert restart(value) == items


@dataclass
class Ticket:
    number: int = 0


class Numbering(Hooks, dict):
    def __setitem__(self, key, ticket):
        ticket.number += 1
        super().__setitem__(key, ticket)


def test_filling_does_not_change_the_items_themselves():
    value = Numbering()
    value["a"] = Ticket()
    assert restart(value) == {"a": Ticket(1)}


def test_containers_that_share_too_much_to_check_warn(monkeypatch, caplog):
    monkeypatch.setattr(decoder, "_SMALL_STATE", 0)
    ticket = Ticket()
    ticket.shared = [0] * 3000
    restart([Numbering({"a": ticket}) for _ in range(300)])
    (warning,) = caplog.messages
    assert "it shares too many objects" in warning


class Copying(Hooks, dict):
    def __setitem__(self, key, value):
        super().__setitem__(key, [*value])


class LockedCopying(Copying):
    def __setitem__(self, key, value):
        with self.lock:
            super().__setitem__(key, value)


@pytest.mark.parametrize("kind", [Copying, LockedCopying])
def test_an_item_that_is_also_elsewhere_stays_one_object(kind):
    value = kind()
    value["a"] = [1]
    found, item = restart((value, value["a"]))
    assert found["a"] is item


class Ranking(Hooks, dict):
    """Correct for ``pickle``: its ``__setstate__`` expects the items."""

    is_reversed = False

    def __setitem__(self, key, value):
        super().__setitem__(key, value.quantize(Decimal("0.1")))
        self.order = sorted(self, reverse=self.is_reversed)

    def __getstate__(self):
        return {"is_reversed": self.is_reversed}

    def __setstate__(self, state):
        vars(self).update(state, best=max(self.values()), order=sorted(self, reverse=state["is_reversed"]))


def test_a_state_hook_sees_the_items(caplog):
    value = Ranking()
    value.is_reversed = True
    value["a"], value["b"] = Decimal(2), Decimal(1)
    found = restart(value)
    assert (found, found.best, found.order, caplog.messages) == (value, 2, ["b", "a"], [])


class Euros(dict):
    """Holds cents, but takes and shows euros."""

    def __setitem__(self, key, euros):
        super().__setitem__(key, euros * 100)

    def items(self):
        return [(key, cents // 100) for key, cents in super().items()]


def test_a_container_that_stores_a_different_form_converts_it_back(caplog):
    value = Euros()
    value["tea"] = 2
    assert (restart(value)["tea"], caplog.messages) == (200, [])


class Skewed(Euros):
    def items(self):
        return [(key, cents + 1) for key, cents in dict.items(self)]


class Doubling:
    def __init__(self):
        self.values = []

    def append(self, value):
        self.values.append(2 * value)

    def __reduce__(self):
        return Doubling, (), None, iter(self.values)


class Reconverting(dict):
    def __setitem__(self, key, euros):
        super().__setitem__(key, euros * 100)

    def __getstate__(self):
        return dict(self)

    def __setstate__(self, state):
        for key, cents in state.items():
            self[key] = cents


def test_a_node_warns_if_the_items_cannot_be_put_back(caplog):
    doubling = Doubling()
    doubling.append(1)
    restart({"a": [Skewed(tea=2)], "b": doubling})
    assert [each.partition(": make")[0] for each in caplog.messages] == [
        "restoring the Skewed at Box.value['a'][0]: its methods change the stored items",
        "restoring the Doubling at Box.value['b']: its methods change the stored items",
    ]


def test_a_state_hook_does_not_convert_the_items_again(caplog):
    assert restart(Reconverting({"tea": 250})) == {"tea": 250}
    assert "the Reconverting at Box.value: its __setstate__ changes the stored items" in caplog.text


class Prices(dict):
    """Migrates its items from euros to cents."""

    def __setstate__(self, state):
        if state["unit"] == "euros":
            self.update({name: 100 * price for name, price in self.items()})
        self.unit = "cents"


def test_a_state_hook_can_migrate_the_items(caplog):
    prices = Prices(tea=2)
    prices.unit = "euros"
    found = restart(prices)
    assert (found, found.unit) == ({"tea": 200}, "cents")
    assert "the Prices at Box.value: its __setstate__ changes the stored items" in caplog.text


class Quota(Hooks, dict):
    """Rejects its own items once it has its stored total."""

    used = 0

    def __setitem__(self, key, amount):
        with self.lock:
            if self.used + amount > 10:
                raise ValueError("over quota")
            self.used += amount
            super().__setitem__(key, amount)

    def __getstate__(self):
        return {"unit": self.unit, "used": self.used}

    def __setstate__(self, state):
        vars(self).update(state, lock=threading.Lock())


def test_a_container_that_stores_all_its_data_can_reject_its_items(caplog):
    quota = Quota()
    quota["a"] = 7
    found = restart(quota)
    assert (found, found.used, caplog.messages) == ({"a": 7}, 7, [])


class IndexedQuota(Quota):
    def __setstate__(self, state):
        super().__setstate__(state)
        self.index = {}


def test_a_container_that_rejects_its_items_warns_about_data_that_it_omits(caplog):
    quota = IndexedQuota()
    quota["a"] = 7
    assert restart(quota) == {"a": 7}
    assert "its methods change or reject the stored items" in caplog.text


class Defensive(dict):
    def items(self):
        return [(key, copy(each)) for key, each in super().items()]


class Note:
    text = ""


def test_a_container_can_return_copies_of_items_that_have_no_equality(caplog):
    note = Note()
    note.text = "hello"
    assert (restart(Defensive(a=note))["a"].text, caplog.messages) == ("hello", [])


@pytest.mark.parametrize(
    ("base", "items", "pack"),
    [
        (dict, {"tea": 2}, dict),
        (OrderedDict, {"tea": 2}, lambda x: [*x.items()]),
        *((base, [2, 3], list) for base in (list, deque, set)),
    ],
)
@pytest.mark.parametrize("factor", [1, 100])
def test_a_constructor_that_a_reducer_names_does_not_convert_the_items_again(
    monkeypatch, caplog, base, items, pack, factor
):
    def initialize(self, items, labels):
        self.labels = labels
        if issubclass(base, dict):
            base.__init__(self, {key: factor * each for key, each in dict(items).items()})
        else:
            base.__init__(self, [factor * each for each in items])

    members = {"__init__": initialize, "__reduce__": lambda x: (type(x), (pack(x), x.labels))}
    value = define(monkeypatch, (base,), members)(items, ["new"])
    found = restart(value)
    assert (found, found.labels) == (value, ["new"])
    assert ("the Generated at Box.value: its constructor changes" in caplog.text) == (factor != 1)
