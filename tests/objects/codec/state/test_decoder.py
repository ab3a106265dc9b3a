"""A new version of a replicated class opens the state that an older version has stored."""

import io
import sys
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field, make_dataclass
from enum import Enum
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple

import pytest

from pyraft_lite import Replicated
from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.codec.state.test_codec import machine_with, restored


def versions(body: str) -> type:
    """Returns a class whose nested class ``Job`` has these lines."""
    lines = "\n    ".join(body.splitlines())
    source = f"""@dataclass
class Job:
    {lines}
@dataclass
class Jobs(Replicated):
    jobs: list[Job] = field(default_factory=list)"""
    names = {"dataclass": dataclass, "field": field, "Replicated": Replicated, "__name__": "versions"}
    exec(source, names)
    names["Jobs"].Job = names["Job"]
    return names["Jobs"]


def test_fields_of_nested_classes_can_be_added_renamed_and_removed(monkeypatch):
    old = versions("name: str = ''\nowner: str = ''")
    state = old([old.Job("a", "Ada")])
    new = versions("title: str = ''\ntries: int = 0\nrenamed_fields = {'name': 'title'}\nremoved_fields = ('owner',)")
    (job,) = restored(machine_with(state), new).jobs
    assert vars(job) == {"title": "a", "tries": 0}
    text = r"the snapshot has the field Job\.owner, which this version of the program lacks; install a newer version"
    with pytest.raises(StorageError, match=text):
        restored(machine_with(state), versions("name: str = ''"))
    with pytest.raises(StorageError, match=r"the field Job\.size is new: it needs a default"):
        restored(machine_with(state), versions("name: str\nowner: str\nsize: int"))


def declare(lines: str, name: str = "Task") -> type:
    """Returns a replicated class of the module ``versions``, which has only these lines and names."""
    module = ModuleType("versions")
    module.__dict__.update(globals(), Any=Any, Enum=Enum, NamedTuple=NamedTuple, OrderedDict=OrderedDict)
    module.__name__ = "versions"
    sys.modules["versions"] = module
    exec(lines, module.__dict__)
    return module.__dict__[name]


@pytest.fixture
def upgrade(monkeypatch):
    monkeypatch.setitem(sys.modules, "versions", None)

    def upgrade(old, new, change=lambda state: None):
        """Returns the state of the new version after the old one has stored it."""
        machine = ObjectMachine(declare(old))
        change(machine.state)
        sink = io.BytesIO()
        machine.snapshot().persist(sink)
        other = ObjectMachine(declare(new))
        other.restore(io.BytesIO(sink.getvalue()))
        return other.state

    return upgrade


TASK = "@dataclass\nclass Task(Replicated):\n    "
OLD = "a: Any = field(default_factory=lambda: defaultdict(lambda: 5))"


def test_the_factory_of_a_field_changes_with_the_field(upgrade):
    def count(state):
        state.a["x"] += 1

    renamed = upgrade(TASK + OLD, f"{TASK}{OLD.replace('a', 'b', 1)}\n    renamed_fields = {{'a': 'b'}}", count)
    assert (renamed.b["x"], renamed.b["y"]) == (6, 5)
    assert vars(upgrade(TASK + OLD, f"{TASK}b: int = 1\n    removed_fields = ('a',)", count)) == {"b": 1}
    plain = upgrade(TASK + OLD, f"{TASK}a: Any = field(default_factory=dict)", count).a
    with pytest.raises(KeyError):
        plain["y"]


def test_an_index_that_is_new_is_made_from_the_fields(upgrade):
    old = f"{TASK}names: list = field(default_factory=list)\n    "
    new = f"{old}def __post_init__(self):\n        self.places = {{name: i for i, name in enumerate(self.names)}}"
    assert upgrade(old, new, lambda state: state.names.extend("ab")).places == {"a": 0, "b": 1}


def test_an_attribute_can_become_a_field(upgrade):
    old = f"{TASK}def __post_init__(self):\n        self.size = 1"
    assert upgrade(old, f"{TASK}size: int = 7", lambda state: setattr(state, "size", 3)).size == 3


LOST = """
@dataclass
class Note:
    text: str = ""
class Kind(Enum):
    BIG = 1
class Point(NamedTuple):
    x: int
class Notes(OrderedDict): ...
class Numbers(list): ...
def zero():
    return 0
"""


def test_a_field_can_be_removed_with_its_classes(upgrade):
    def fill(state):
        module = SimpleNamespace(**vars(sys.modules["versions"]))
        note = module.Note("a")
        state.notes = [note, module.Kind.BIG, module.Point(1), module.Notes(a=note), module.Numbers([1])]
        state.notes += [defaultdict(module.zero, a=1), {module.Kind.BIG: module.Note}]
        state.last = note if state.last else None

    old, new = (
        f"{LOST}{TASK}notes: Any = None\n    last: Any = ",
        f"{TASK}last: Any = 1\n    removed_fields = ('notes',)",
    )
    assert vars(upgrade(f"{old}None", new, fill)) == {"last": None}
    with pytest.raises(StorageError, match=r"the snapshot needs Note, which this version of the program lacks"):
        upgrade(f"{old}1", new, fill)


def test_a_class_can_move_to_another_module(upgrade, monkeypatch):
    def fill(state):
        state.a = vars(sys.modules["notes"])["Note"]("x")

    note = "@dataclass\nclass Note:\n    text: str = ''\n"
    monkeypatch.setitem(sys.modules, "notes", ModuleType("notes"))
    vars(sys.modules["notes"]).update(dataclass=dataclass, __name__="notes")
    exec(note, vars(sys.modules["notes"]))
    new = f"del sys.modules['notes']\n{note}{TASK}a: Any = None"
    assert repr(upgrade(f"{TASK}a: Any = None", new, fill)) == "Task(a=Note(text='x'))"


def test_fields_of_a_base_class_can_be_renamed(upgrade):
    base = "@dataclass\nclass Base(Replicated):\n    "
    task = "\n@dataclass\nclass Task(Base):\n    "
    new = f"{base}b: int = 0\n    renamed_fields = {{'a': 'b'}}{task}d: int = 0\n    renamed_fields = {{'c': 'd'}}"
    assert vars(upgrade(f"{base}a: int = 1{task}c: int = 2", new)) == {"b": 1, "d": 2}


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ("removed_fields = ('old')", r"removed_fields must be a tuple of names, such as \('old',\)"),
        ("renamed_fields = ('old', 'a')", r"renamed_fields must be a dictionary, such as {'old': 'new'}"),
        ("renamed_fields = {'old': 'new'}", r"renamed_fields: 'old' became 'new', which is not a field"),
        ("renamed_fields = {'a': 'b'}", r"a is a field: it must not be in renamed_fields or removed_fields"),
        ("removed_fields = ('a',)", r"a is a field: it must not be in renamed_fields or removed_fields"),
        ("removed_fields: tuple = ('old',)", r"removed_fields must have no annotation, which makes it a field"),
    ],
)
def test_a_wrong_declaration_of_changed_fields_is_refused_at_the_start(upgrade, lines, error):
    with pytest.raises(TypeError, match=rf"^Task\.{error}"):
        ObjectMachine(declare(f"{TASK}a: int = 0\n    b: int = 0\n    {lines}"))


def test_a_constant_that_a_version_lacks_is_named(upgrade):
    def choose(state):
        state.a = vars(sys.modules["versions"])["Kind"].A

    lines = f"class Kind(Enum):\n    A = 1\n{TASK}a: Any = None"
    with pytest.raises(StorageError, match=r"needs Kind\.A, which this version .* alias if it was renamed"):
        upgrade(lines, lines.replace("A = 1", "B = 1"), choose)
    assert upgrade(lines, lines.replace("A = 1", "B = A = 1"), choose).a.name == "B"


def test_a_named_tuple_that_a_version_cannot_make_is_named(upgrade):
    def choose(state):
        state.a = vars(sys.modules["versions"])["Point"](1)

    lines = f"class Point(NamedTuple):\n    x: int\n{TASK}a: Any = None"
    with pytest.raises(StorageError, match=r"has a Point that this version of the program cannot construct: .*'y'"):
        upgrade(lines, lines.replace("x: int", "x: int\n    y: int"), choose)


def test_a_class_that_a_version_lacks_is_named():
    old = versions("name: str = ''")
    machine = machine_with(old([old.Job()]))
    with pytest.raises(StorageError, match="the snapshot needs Job, which this version of the program lacks"):
        restored(machine, make_dataclass("Jobs", [("jobs", list, field(default_factory=list))], bases=(Replicated,)))


def test_a_rejected_snapshot_does_not_affect_the_next_restore(monkeypatch):
    monkeypatch.setitem(sys.modules, "versions", None)
    lines = f"class Kind(Enum):\n    A = 1\n@dataclass\nclass Job:\n    x: int\n{TASK}a: Any = None\n    b: Any = None"
    old, module = declare(lines), sys.modules["versions"]
    incompatible, compatible = io.BytesIO(), io.BytesIO()
    machine_with(old(module.Kind.A, module.Job(1))).snapshot().persist(incompatible)
    machine_with(old(1, 2)).snapshot().persist(compatible)
    machine = ObjectMachine(declare(lines.replace("A = 1", "B = 1").replace("x: int", "y: int")))
    with pytest.raises(StorageError) as rejection:  # Its traceback keeps the stand-in for Kind.A alive.
        machine.restore(io.BytesIO(incompatible.getvalue()))
    machine.restore(io.BytesIO(compatible.getvalue()))
    assert (machine.state.a, machine.state.b) == (1, 2)
    assert "Job.x" in str(rejection.value)
