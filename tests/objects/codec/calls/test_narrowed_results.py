"""A result is narrowed to its annotated class, with a warning if that drops anything."""

from dataclasses import dataclass
from typing import TypedDict

import pytest

from pyraft_lite import Replicated, command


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
