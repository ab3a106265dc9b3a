"""A subclass of ``Counter`` or ``defaultdict`` keeps its items, whether or not its state contains them."""

import json
from collections import Counter, defaultdict

import pytest

from pyraft_lite.core.errors import StorageError
from tests.objects.codec.state.corpus import Postings
from tests.objects.codec.state.test_filling import define
from tests.objects.codec.state.test_reduction import restart

ITEMS = {"b": 2, "a": 1}
WARNING = "its __setstate__ changes the stored items"


@pytest.fixture(params=[(Counter,), (defaultdict, int)], ids=["Counter", "defaultdict"])
def make(request, monkeypatch):
    base, *arguments = request.param

    def make(get_state, set_state):
        hooks = {"__getstate__": lambda self: get_state(self), "__setstate__": set_state}
        return define(monkeypatch, (base,), hooks)(*arguments, ITEMS)

    return make


def add(target, counts, factor=1):
    for key, count in counts.items():
        target[key] = target.get(key, 0) + factor * count


@pytest.mark.parametrize(
    ("pack", "unpack"),
    [
        (dict, dict),
        (json.dumps, json.loads),
        (lambda x: sorted(x.items()), dict),
        (len, lambda _: {}),
        (lambda _: None, lambda _: {}),
    ],
    ids=["items", "text", "sorted", "size", "nothing"],
)
@pytest.mark.parametrize("summarize", [sum, max])
def test_a_hook_sees_each_item_once(make, caplog, pack, unpack, summarize):
    def set_state(self, state):
        self.__init__()
        add(self, unpack(state.pop("packed")))
        self.unit, self.summary = state["unit"], summarize(self.values())

    value = make(lambda x: {"packed": pack(x), "unit": x.unit}, set_state)
    value.unit = "EUR"
    found = restart(restart(value))
    assert ([*found.items()], found.unit, found.summary) == ([*ITEMS.items()], "EUR", summarize(ITEMS.values()))
    assert (found["missing"], caplog.messages) == (0, [])


@pytest.mark.parametrize(("get_state", "items"), [(dict, {}), (lambda _: {}, ITEMS)])
def test_a_hook_runs_once_and_on_an_empty_container_only_if_it_brings_the_items(make, get_state, items):
    runs = []
    restart(make(get_state, lambda x, state: runs.append(dict(x)) or add(x, state)))
    assert runs == [items]


@pytest.mark.parametrize("get_state", [dict, lambda _: {"a": 1}])
def test_a_hook_does_not_convert_or_add_items_again(make, caplog, get_state):
    assert restart(make(get_state, lambda x, state: add(x, state, 100))) == ITEMS
    assert WARNING in caplog.text


@pytest.mark.parametrize("pack", [dict, lambda _: {}])
def test_a_hook_can_migrate_the_items_with_the_state(make, caplog, pack):
    def set_state(self, state):
        dict.update(self, state["items"])
        if state["unit"] == "euros":
            add(self, self, 99)
        self.unit = "cents"

    value = make(lambda x: {"items": pack(x), "unit": x.unit}, set_state)
    value.unit = "euros"
    found = restart(restart(value))
    assert (found, found.unit) == ({"b": 200, "a": 100}, "cents")
    assert WARNING in caplog.text


def test_a_hook_that_always_raises_fails_the_restore(make):
    with pytest.raises(StorageError, match="KeyError: 'unit'"):
        restart(make(dict, lambda _, state: state["unit"]))


def test_a_lack_of_memory_fails_the_restore_instead_of_running_the_hook_again(make):
    def set_state(self, _):
        if not self:
            raise MemoryError("no room")

    with pytest.raises((MemoryError, StorageError), match="no room"):
        restart(make(dict, set_state))


def test_nested_shared_and_cyclic_items_keep_their_identity(caplog):
    pages = [1]
    outer = Postings(list, pages=pages, inner=[Postings(list, pages=pages)])
    outer["itself"].append(outer)
    found, pages = restart((outer, pages))
    assert found["pages"] is found["inner"][0]["pages"] is pages
    assert (pages, [*map(id, found["itself"])], caplog.messages) == ([1], [id(found)], [])


@pytest.mark.parametrize("items", [{"todo": [1], "done": [2]}, {"todo": [], "done": [1, 2]}])
@pytest.mark.parametrize("default", [[], [0]])
def test_a_hook_that_adds_a_default_item_keeps_and_sees_the_others(monkeypatch, items, default):
    def set_state(self, _):
        self.setdefault("todo", default)
        self.size = sum(map(len, self.values()))

    hooks = {"__getstate__": lambda _: float("nan"), "__setstate__": set_state}  # No two states are equal.
    found = restart(define(monkeypatch, (defaultdict,), hooks)(list, items))
    assert (found, found.size) == (items, 2)


def test_only_one_run_of_a_hook_takes_effect(make):
    value = make(len, lambda x, size: vars(x).setdefault("sizes", []).append(size))
    assert restart(value).sizes == [2]


def test_a_hook_can_append_the_items_that_are_not_empty(monkeypatch):
    def set_state(self, state):
        for key, values in state.items():
            assert self[key] is not values  # The loop would never end.
            for value in values:
                self[key].append(value)

    hooks = {"__getstate__": lambda x: {key: x[key] for key in x if x[key]}, "__setstate__": set_state}
    value = define(monkeypatch, (defaultdict,), hooks)(list, a=[], b=[1])
    assert [*restart(value).items()] == [("a", []), ("b", [1])]


def test_an_index_refers_to_the_items_that_its_hook_rebuilds(monkeypatch):
    def set_state(self, state):
        self.update(json.loads(state))
        self.by_id = {job["id"]: job for job in self["jobs"]}

    kind = define(monkeypatch, (defaultdict,), {"__getstate__": json.dumps, "__setstate__": set_state})
    found = restart(kind(list, jobs=[{"id": 1}]))
    assert found.by_id[1] is found["jobs"][0]


class Job:
    """Equals only itself."""


def test_an_attribute_refers_to_a_new_item_that_cannot_be_compared(monkeypatch):
    def set_state(self, keys):
        self.first = self[keys[0]] = Job()

    kind = define(monkeypatch, (defaultdict,), {"__getstate__": lambda x: [*x], "__setstate__": set_state})
    found = restart(kind(Job, a=Job()))
    assert found.first is found["a"]


class Inbox(Postings):
    def __setstate__(self, state):
        super().__setstate__(state)
        self.first = self["a"]


def test_an_attribute_refers_to_an_item_that_its_hook_copies():
    found = restart(Inbox(list, a=[1]))
    assert found.first is found["a"] == [1]


class Positive(Counter):
    def __setitem__(self, key, count):
        super().__setitem__(key, max(count, 0))

    def __getstate__(self):
        return dict(self)

    def __setstate__(self, state):
        self.update(state)
        self.sum = self.total()


class Summing(Counter):
    def __init__(self, counts=()):
        super().__init__(counts)
        self.sum = self.total()

    def __setitem__(self, key, count):
        self.sum += count - self[key]
        super().__setitem__(key, count)

    def __getstate__(self):
        return dict(self)

    def __setstate__(self, state):
        for key, count in state.items():
            self[key] = count


@pytest.mark.parametrize("kind", [Positive, Summing])
def test_a_counter_with_its_own_writer_adds_each_item_to_its_sum_once(kind):
    assert restart(kind(ITEMS)).sum == 3
