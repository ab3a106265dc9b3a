"""The author of a value that would not survive a restart learns of it at once."""

import sys
import threading
from collections import defaultdict, namedtuple
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Any
from urllib.parse import urlsplit

import attrs
import msgspec
import pydantic
import pytest
from flask import session  # noqa: F401
from sortedcontainers import SortedList
from starlette.datastructures import URL

from pyraft_lite import Replicated, command, query
from pyraft_lite.objects.codec.state.codec import ALWAYS_TRIED_BYTES
from pyraft_lite.objects.execution.linter import FIRST_CALLS, TRIAL_UNITS
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.testing import check_determinism
from tests.objects.codec.state.test_rollback import save
from tests.objects.harness import simulate_briefly
from tests.objects.machine.logs import Log

EFFECTS = []


class Unloadable(str):
    def __new__(cls, text="a", *, language):
        return super().__new__(cls, text)


class Forgetful:
    def __init__(self):
        self.name, self.balance = "a", 5

    def __getstate__(self):
        return {"name": self.name, "balance": 0}


class Call:
    """Loads by a call of a library's function."""

    def __init__(self, function, *args):
        self.parts = function, args

    def __reduce__(self):
        return self.parts

    __module__ = "sortedcontainers"  # So that a node takes the class for a library's, too.


@dataclass(frozen=True, order=True, slots=True)
class Point:
    x: int = 0


@attrs.frozen
class Size:
    x: int = 0


class Model(pydantic.BaseModel):
    x: int = 0


Pair = namedtuple("Pair", "x y")


class Counted:
    def __getstate__(self):
        return 1


class Registered(Counted):
    def __setstate__(self, state):
        self.register()

    def register(self):
        EFFECTS.append("registered")


class RegisteredInComprehension(Counted):
    def __setstate__(self, state):
        self.results = [EFFECTS.append(each) for each in "ab"]


@cache
def shared_effects():
    return sys.modules[__name__].EFFECTS


class RegisteredThroughCache(Counted):
    def __setstate__(self, state):
        shared_effects().append("registered")


class WithProxyName(Counted):
    def __setstate__(self, state):
        self.session = None  # Also the name of a global, which raises outside of a request.


class BrokenAfterCache(Counted):
    def __setstate__(self, state):
        self.host = urlsplit("//example.com").hostnam


class Numbered:
    count = 0

    def __init__(self):
        Numbered.count += 1

    def __reduce__(self):
        return Numbered, ()


class Hooked(msgspec.Struct, order=True, frozen=True, gc=False, tag=True, kw_only=True, cache_hash=True):
    size: int = 0

    def __post_init__(self):
        EFFECTS.append("struct")


class Finalized:
    def __del__(self):
        EFFECTS.append("finalized")


class Singleton:
    def __new__(cls):
        return SINGLETON


SINGLETON = object.__new__(Singleton)


@dataclass
class Row:
    value: Any = None
    hits: Any = field(default_factory=lambda: defaultdict(lambda: 1))


MAKERS = {
    "lock": threading.Lock,
    "lambda": lambda: lambda: 1,
    "unloadable": lambda: Unloadable(language="en"),
    "forgetful": Forgetful,
    "fragile": lambda: Call(divmod, 1, 1),
    "broken": lambda: Call(divmod, 1, 0),
    "counted": lambda: Call(print, "loaded"),
    "registered": Registered,
    "comprehension": RegisteredInComprehension,
    "cached": RegisteredThroughCache,
    "proxy": WithProxyName,
    "broken after cache": BrokenAfterCache,
    "numbered": lambda: object.__new__(Numbered),
    "hooked": lambda: SortedList([Hooked()]),
    "finalized": lambda: SortedList([(1, Finalized())]),
    "singleton": Singleton,
    "url": lambda: URL("https://example.com"),
}


@dataclass
class Table(Replicated):
    rows: dict[int, Row] = field(default_factory=dict)

    def __post_init__(self):
        EFFECTS.append("root")

    @command
    def put(self, key: int, name: str) -> None:
        self.rows[key] = Row(MAKERS[name]())

    @query
    def host(self) -> str:
        return self.rows[1].value.hostname


def putting(name):
    async def client(table: Table, random: Random) -> None:
        await table.put(1, name)

    return client


def run_in_memory(name):
    with Table.in_memory() as table:
        table.put(1, name)


TOOLS = {
    "in_memory": run_in_memory,
    "simulate": lambda name: simulate_briefly(Table, putting(name), 0, seconds=1),
    "check_determinism": lambda name: check_determinism(Table, putting(name)),
}


@pytest.mark.filterwarnings("ignore:after the command put")
@pytest.mark.parametrize("tool", TOOLS)
def test_a_tool_raises_if_the_snapshot_does_not_load(tool):
    with pytest.raises(TypeError, match=r"^Table\.rows\[1\]\.value: the stored value does not load: .*'language'"):
        TOOLS[tool]("unloadable")


@pytest.mark.parametrize("tool", TOOLS)
def test_a_tool_warns_if_the_snapshot_differs(tool):
    with pytest.warns(RuntimeWarning, match=r"^Table\.rows\[1\]\.value\.balance is different after a restart"):
        TOOLS[tool]("forgetful")


def test_a_simulation_accepts_a_query_that_fills_the_cache_of_a_library(recwarn):
    async def client(table: Table, random: Random) -> None:
        await table.put(1, "url")
        await table.host()

    assert simulate_briefly(Table, client, 0, seconds=3).rows[1].value == "https://example.com"
    assert [each for each in recwarn if "Table" in str(each.message)] == []


@pytest.mark.parametrize("name", ["lock", "lambda", "broken"])
@pytest.mark.parametrize("key", [7, -1])
def test_a_node_warns_once_with_the_path_and_writes_no_snapshot(caplog, name, key):
    log = Log(ObjectMachine(Table))
    log.machine.state.rows = {number: Row() for number in range(2 * TRIAL_UNITS)}
    for number in (1, 2):
        log.call(number, "put", key, name)
    (warning,) = caplog.messages
    assert f"after the command put, Table.rows[{key}].value cannot survive a restart" in warning
    with pytest.raises(TypeError):
        save(log.machine)


@pytest.mark.parametrize(("size", "calls"), [(0, FIRST_CALLS), (ALWAYS_TRIED_BYTES, 1)])
def test_a_class_that_has_loaded_is_tried_again_in_a_small_state_or_after_a_warning(size, calls):
    log = Log(ObjectMachine(Table))
    log.machine.state.rows[0] = Row(bytes(size))
    for number in range(calls):
        log.call(number + 1, "put", 1, "fragile")
    save(log.machine)
    log.call(calls + 1, "put", 1, "broken")
    with pytest.raises(TypeError, match="divmod raised ZeroDivisionError"):
        save(log.machine)


@pytest.mark.parametrize("value", [Point(), Size(), Model(), Pair(1, 2), Hooked()], ids=repr)
def test_generated_methods_do_not_stop_the_trial_of_a_node(value):
    machine = ObjectMachine(Table)
    machine.state.rows[0] = Row([value, MAKERS["broken"]()])
    with pytest.raises(TypeError, match="divmod raised"):
        save(machine)


def test_a_tool_logs_a_class_that_it_skips_once(caplog):
    class Ledger(Table): ...

    with Ledger.in_memory() as ledger:
        ledger.put(1, "registered")
    (message,) = caplog.messages
    assert "the restart check of Ledger skips Registered," in message


def test_a_node_stops_loading_a_large_state_on_trial(capsys):
    log = Log(ObjectMachine(Table))
    log.machine.state.rows[0] = Row(bytes(ALWAYS_TRIED_BYTES))
    for number in range(1, 20):
        log.call(number, "put", 1, "counted")
        save(log.machine)
    assert capsys.readouterr().out.count("loaded") == FIRST_CALLS + 1


@pytest.mark.parametrize(
    ("name", "effects"),
    [
        ("hooked", ["struct"]),
        ("finalized", []),
        ("singleton", []),
        ("registered", []),
        ("comprehension", []),
        ("cached", []),
        ("proxy", []),
        ("numbered", []),
    ],
)
def test_a_trial_has_no_effects(caplog, name, effects):
    log = Log(ObjectMachine(Table))
    SINGLETON.items = items = []
    EFFECTS.clear()
    log.call(1, "put", 1, name)
    save(log.machine)
    assert caplog.messages == []
    log.machine.check_restart()
    assert (EFFECTS, Numbered.count) == (effects, 0)
    assert SINGLETON.items is items
    log.machine.state.rows.clear()  # Runs the finalizer before the next test.


@pytest.mark.filterwarnings("ignore:after the command put")
def test_a_cached_function_of_a_library_does_not_stop_a_trial():
    with pytest.raises(TypeError, match="hostnam"):
        run_in_memory("broken after cache")


class Ranked:
    def __lt__(self, other):
        return False


def test_a_known_problem_fails_a_snapshot_whose_trial_stops_at_a_hook():
    machine = ObjectMachine(Table)
    machine.state.rows[0] = Row([Ranked(), MAKERS["broken"]()])
    assert [*machine.codec.find_problems(machine.state, 1000)]
    with pytest.raises(TypeError, match="divmod raised"):
        save(machine)
    machine.state.rows[0] = Row([Ranked(), MAKERS["fragile"]()])
    assert save(machine)
