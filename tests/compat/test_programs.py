"""Programs that ran on a previous release, and that a later change broke."""

from dataclasses import dataclass
from typing import TypedDict

import pytest

from pyraft_lite import Replicated, command, query
from pyraft_lite.locks import Locks


@pytest.mark.parametrize("name", ["_client", "_call_replicated"])
def test_a_private_name_of_the_class_is_not_one_of_ours(name):
    @command
    def swap(self, value: str) -> str:
        previous = getattr(self, name)
        setattr(self, name, value)
        return previous

    members = {"__annotations__": {name: str}, name: "", "swap": swap}
    with dataclass(type("Desk", (Locks,), members)).in_memory() as desk, desk.hold("desk"):
        assert [desk.swap("first"), desk.swap("second")] == ["", "first"]
        assert desk.wait(Locks.holder, "desk")


class Profile(TypedDict):
    name: str


class Account(Profile):
    secret: str


@dataclass
class Person:
    name: str


@dataclass
class Guest(Person):
    pass


@dataclass
class Member(Person):
    secret: str


@dataclass
class Team:
    lead: Person

    def __post_init__(self):
        self.size = 1


def returning(annotation, value):
    class Source(Replicated):
        @command
        def get(self) -> annotation:
            return value

    return Source


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Profile, Account(name="a", secret="s"), {"name": "a"}),
        (Profile, Member("a", "s"), {"name": "a"}),
        (list[Person | None], [None, Member("a", "s")], [None, Person("a")]),
        (dict[str, Person], {"k": {"name": "a", "secret": "s"}}, {"k": Person("a")}),
        (Team, Team(Member("a", "s")), Team(Person("a"))),
    ],
)
def test_a_result_is_narrowed_to_its_annotation_with_a_warning(annotation, value, expected):
    warning = r"in the result of get, ('secret' is dropped|only the fields are sent)"
    with returning(annotation, value).in_memory() as source, pytest.warns(RuntimeWarning, match=warning):
        assert source.get() == expected
    assert "secret" in repr(value)


@pytest.mark.filterwarnings("error", "ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Person, Guest("a"), Person("a")),
        (Person | Member, Member("a", "s"), Member("a", "s")),
        (Profile | Account, Account(name="a", secret="s"), {"name": "a", "secret": "s"}),
    ],
)
def test_a_result_that_loses_nothing_causes_no_warning(annotation, value, expected):
    with returning(annotation, value).in_memory() as source:
        assert source.get() == expected


def test_a_mixin_may_override_a_timed_command():
    @dataclass
    class Cache(Replicated):
        swept_by: str = ""

        @command(every=60)
        def sweep(self) -> None:
            self.swept_by = "Cache"

        @query
        def sweeper(self) -> str:
            return self.swept_by

    class Eager(Replicated):
        @command(every=1)
        def sweep(self) -> None:
            self.swept_by = "Eager"

    with pytest.warns(RuntimeWarning, match=r"Eager\.sweep hides the timed command Cache\.sweep"):

        class EagerCache(Eager, Cache):
            pass

    with EagerCache.in_memory() as cache:
        assert cache.sweeper() == "Eager"


def test_an_internal_property_may_have_an_annotation_that_only_type_checkers_know():
    class Cart(Replicated):
        @property
        @query
        def total(self) -> "Money":  # noqa: F821
            return 5

        @command
        def pay(self) -> int:
            return self.total

    with Cart.in_memory() as cart:
        assert cart.pay() == 5
