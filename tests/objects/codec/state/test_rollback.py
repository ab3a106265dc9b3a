"""An older version of a replicated class restores a newer version's snapshot, unless it would lose data."""

import io
import os
import random
import subprocess
import sys

import pytest

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.codec.state.test_decoder import TASK, declare
from tests.support.sizes import size

IMPORTS = """
import attrs, datetime, functools, msgspec, pydantic, random, uuid
from collections import Counter, deque
from decimal import Decimal
from typing import ClassVar
"""
NEW_CLASSES = """
class Colour(Enum):
    RED = 1
@dataclass
class Limits:
    low: int = 0
    notes: list = field(default_factory=list, compare=False)
    def __eq__(self, other):
        raise ValueError("ambiguous")
@dataclass(frozen=True)
class Point:
    x: float = 0.0
class Model(pydantic.BaseModel):
    tags: list = []
@attrs.define
class Slotted:
    size: int = 0
class Struct(msgspec.Struct):
    size: int = 0
@dataclass
class Stamp:
    day: Any = field(default_factory=datetime.date.today)
"""
HEADS = {
    "dataclass": ("@dataclass\nclass Job:", "field(default_factory={})"),
    "frozen slots": ("@dataclass(frozen=True, slots=True)\nclass Job:", "field(default_factory={})"),
    "struct": ("class Job(msgspec.Struct):", "msgspec.field(default_factory={})"),
    "attrs": ("@attrs.define\nclass Job:", "attrs.Factory({})"),
    "attrs without slots": ("@attrs.define(slots=False)\nclass Job:", "attrs.Factory({})"),
    "pydantic": ("class Job(pydantic.BaseModel):", "pydantic.Field(default_factory={})"),
}
LACKS = r"the snapshot has the field \w+\.extra, which this version of the program lacks"


@pytest.fixture(autouse=True)
def _module(monkeypatch):
    monkeypatch.setitem(sys.modules, "versions", None)


def start(source, snapshot=None, version=ClusterVersion.EXACT_CALLS):
    machine = ObjectMachine(declare(IMPORTS + source), version)
    if snapshot:
        machine.restore(io.BytesIO(snapshot))
    return machine


def save(machine):
    sink = io.BytesIO()
    machine.snapshot().persist(sink)
    return sink.getvalue()


def run(code, machine):
    exec(code, vars(sys.modules["versions"]) | {"state": machine.state})


OLD = f"{TASK}kept: Any = None"


def with_extra(default):
    return f"{NEW_CLASSES}{OLD}\n    extra: Any = {default}"


def made_by(factory):
    return f"field(default_factory={factory})"


def with_jobs(head, *lines):
    return "\n    ".join([HEADS[head][0], *lines]) + f"\n{OLD}"


@pytest.mark.parametrize(
    ("default", "change"),
    [
        ("0", "state.extra = False"),
        ("0.0", "state.extra = -0.0"),
        ("float('nan')", "state.extra = 1.0"),
        ("(1, (0,))", "state.extra = (1, (False,))"),
        ("Decimal('1.0')", "state.extra = Decimal('1.00')"),
        ("datetime.timedelta(1)", "state.extra *= 2"),
        ("Colour.RED", "state.extra = 1"),
        ("Point()", "state.extra = Point(0)"),
        (made_by("list"), "state.extra.append(None)"),
        (made_by("list"), "state.kept = state.extra"),
        (made_by("set"), "state.extra = frozenset()"),
        (made_by("Counter"), "state.extra['a'] = 0"),
        (made_by("lambda: deque(maxlen=3)"), "state.extra = deque(maxlen=4)"),
        (made_by("lambda: defaultdict(list)"), "state.extra.default_factory = set"),
        (made_by("lambda: defaultdict(lambda: 5)"), "state.extra['a']"),
        (made_by("lambda: {'a': 1, 'b': 2}"), "state.extra = {'b': 2, 'a': 1}"),
        (made_by("Limits"), "state.extra.notes.append(1)"),
        (made_by("Limits"), "state.kept = state.extra.notes"),
        (made_by("lambda: Limits(low=3)"), "state.extra.low = 0"),
        (made_by("lambda: [Colour.RED, datetime.timedelta(1)]"), "state.extra.pop()"),
        (made_by("functools.partial(deque, maxlen=3)"), "state.extra.append(1)"),
        (made_by("Model"), "state.extra.tags.append(1)"),
        (made_by("Slotted"), "state.extra.size = False"),
        (made_by("Struct"), "state.extra.size = 1"),
    ],
)
def test_a_new_field_is_ignored_only_while_it_has_its_default(default, change):
    new = start(with_extra(default))
    before = save(new)
    run(change, new)
    after = save(new)
    old = start(OLD, before)
    assert vars(old.state) == {"kept": None}
    upgraded = start(with_extra(default), save(old))
    assert upgraded.field_copies.ids.pop("extra")
    assert save(upgraded) == before
    with pytest.raises(StorageError, match=LACKS):
        start(OLD, after)


@pytest.mark.parametrize(
    "factory",
    ["uuid.uuid4", "datetime.date.today", "lambda: [datetime.date.today()]", "lambda: random.random() < 2", "Stamp"],
)
def test_a_random_or_clock_default_is_never_ignored(factory):
    with pytest.raises(StorageError, match=LACKS):
        start(OLD, save(start(with_extra(made_by(factory)))))


@pytest.mark.parametrize("head", HEADS)
def test_a_new_field_whose_default_differs_each_time_is_rejected(head, caplog):
    old = start(with_jobs(head, "name: int"))
    run("state.kept = [Job(name=1)]", old)
    snapshot = save(old)
    new = start(with_jobs(head, "name: int", f"extra: Any = {HEADS[head][1].format('uuid.uuid4')}"))
    for _ in range(2):
        with pytest.raises(StorageError, match=r"Job\.extra is new, and its default differs each time: give it a"):
            new.restore(io.BytesIO(snapshot))
    assert "differs each time" not in caplog.text


@pytest.mark.parametrize(
    "arguments",
    ["object", "lambda: float('nan')", "Limits", "uuid.uuid4, compare=False"],
)
def test_a_new_default_that_is_merely_unequal_or_not_compared_is_accepted(arguments):
    old = start(with_jobs("dataclass", "name: int"))
    run("state.kept = Job(name=1)", old)
    new = NEW_CLASSES + with_jobs("dataclass", "name: int", f"extra: Any = field(default_factory={arguments})")
    assert start(new, save(old)).state.kept.extra is not None


def test_a_default_that_a_command_has_changed_is_not_ignored():
    new = start(with_jobs("attrs", "extra: list = []"))
    run("state.kept = Job(); state.kept.extra.append(1)", new)
    snapshot = save(new)
    with pytest.raises(StorageError, match=LACKS):
        start(with_jobs("attrs", "pass"), snapshot)


@pytest.mark.parametrize("head", HEADS)
def test_a_field_of_a_record_is_ignored_if_all_objects_have_the_default(head):
    extra = f"extra: Any = {HEADS[head][1].format('Limits')}"
    new, old = NEW_CLASSES + with_jobs(head, "name: int", "size: int = 0", extra), with_jobs(head, "name: int")
    rng = random.Random(head)
    for count in size((1, 3, 1500) if head == "dataclass" else (3,), (1, 3, 1500)):
        machine = start(new)
        run(f"state.kept = [Job(name=i) for i in range({count})]", machine)
        before = save(machine)
        assert save(start(new, before)) == before
        machine = start(new, before)
        rng.choice(machine.state.kept).extra.notes.append(1)
        after = save(machine)
        rolled_back = start(old, before)
        assert not any(hasattr(job, "extra") for job in rolled_back.state.kept)
        jobs = start(new, save(rolled_back)).state.kept
        assert [(job.name, job.size, job.extra.notes) for job in jobs] == [(i, 0, []) for i in range(count)]
        with pytest.raises(StorageError, match=LACKS):
            start(old, after)


@pytest.mark.parametrize(("default", "other"), [("0.0", "-0.0"), ("0", "False"), ("1000", "1000.0"), ("'a'", "'b'")])
def test_the_last_object_decides_too(default, other):
    new = start(with_jobs("dataclass", f"extra: Any = {default}"))
    run(f"state.kept = [Job(), Job(), Job({other})]", new)
    snapshot = save(new)
    with pytest.raises(StorageError, match=LACKS):
        start(with_jobs("dataclass", "pass"), snapshot)


@pytest.mark.parametrize("head", HEADS)
def test_a_renamed_field_is_not_ignored(head):
    new = start(with_jobs(head, "extra: int = 2", "renamed_fields: ClassVar = {'size': 'extra'}"))
    run("state.kept = Job()", new)
    snapshot = save(new)
    with pytest.raises(StorageError, match=LACKS):
        start(with_jobs(head, "size: int = 1"), snapshot)


def test_a_field_that_is_an_attribute_in_the_old_version_is_not_ignored():
    make = "def __post_init__(self): self.make()\n    def make(self): self.extra = 1"
    with pytest.raises(StorageError, match=LACKS):
        start(f"{OLD}\n    {make}", save(start(with_extra(7))))
    new = start(with_jobs("dataclass", "extra: int = 7"))
    run("state.kept = Job()", new)
    with pytest.raises(StorageError, match=LACKS):
        start(with_jobs("dataclass", "def __post_init__(self): self.extra = 1"), save(new))


def test_only_an_ignored_field_may_have_a_new_enum_member():
    new = start(f"class Kind(Enum):\n    A = 1\n    B = 2\n{TASK}extra: Any = Kind.B\n    kept: Any = None")
    before = save(new)
    new.state.kept = new.state.extra
    after, old = save(new), f"class Kind(Enum):\n    A = 1\n{OLD}"
    assert vars(start(old, before).state) == {"kept": None}
    with pytest.raises(StorageError, match=r"needs Kind\.B, which .* lacks: install a newer version, or .* alias"):
        start(old, after)


def test_the_error_for_a_new_class_advises_a_newer_version():
    new = start(f"class Note: ...\n{OLD}")
    run("state.kept = Note()", new)
    with pytest.raises(StorageError, match=r"needs Note, which .* lacks: install a newer version, or .* alias"):
        start(OLD, save(new))


def test_a_kept_field_does_not_lose_a_factory_that_it_shares_with_an_ignored_one():
    head = f"def tally():\n    return defaultdict(lambda: 0)\n{TASK}"
    kept = f"kept: Any = {made_by('tally')}"
    snapshot = save(start(f"{head}extra: Any = {made_by('tally')}\n    {kept}"))
    with pytest.raises(StorageError, match=r"needs the factory of Task\.extra"):
        start(head + kept, snapshot)


def test_factories_do_not_run_for_each_object():
    def calls(count):
        source = with_jobs("dataclass", f"extra: Any = {made_by('Counted')}")
        machine = start(f"CALLS = []\nclass Counted:\n    def __init__(self): CALLS.append(1)\n{source}")
        run(f"state.kept = [Job(object.__new__(Counted)) for _ in range({count})]", machine)
        save(machine)
        return len(sys.modules["versions"].CALLS)

    assert calls(100) == calls(1)


def test_cluster_version_2_has_no_marks():
    new = start(with_extra(0), version=ClusterVersion.EXACT_STATE)
    assert new.snapshot().parts[4:] == new.codec.encode(new.state)
    with pytest.raises(StorageError, match=LACKS):
        start(OLD, save(new))


def marked_snapshot():
    machine = start(with_extra(made_by("lambda: {*'abcdefgh'}")))
    run("state.kept = [Limits(), Model(), Slotted(), Struct(), {Point(1.0), Point()}]", machine)
    return save(machine)


def test_the_marks_do_not_depend_on_the_hash_seed():
    code = "from tests.objects.codec.state.test_rollback import *; sys.stdout.buffer.write(marked_snapshot())"
    environment = os.environ | {"PYTHONHASHSEED": "48"}
    assert subprocess.check_output([sys.executable, "-c", code], env=environment) == marked_snapshot()


PAGE = """
from typing import Generic, TypeVar
T = TypeVar("T")
class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]
class {name}(pydantic.BaseModel):
    size: int
Item = {name}
class ItemPage(Page[{argument}]):
    pass
"""


@pytest.mark.parametrize(("name", "argument"), [("Article", "Article"), ("Item", "Item | None")])
def test_a_generic_model_that_no_annotation_names_survives_a_change_of_its_argument(name, argument):
    """A bare ``Page`` would not do as a substitute: it validates differently."""
    old = start(f"{PAGE.format(name='Item', argument='Item')}{TASK}page: Any = None")
    new = f"{PAGE.format(name=name, argument=argument)}{TASK}page: Any = None"
    run("state.page = ItemPage(items=[Item(size=3)])", old)
    named = save(old)
    run("state.page = Page[Item](items=[Item(size=3)])", old)
    generic = save(old)
    run("assert state.page == ItemPage(items=[Item(size=3)])", start(new, named))
    run("assert type(state.page) is Page[Item]", start(new, generic))
