"""Arguments and results reach the other side as they are annotated."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from pyraft_lite import Replicated, command
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.machine.logs import Log


class Kind(Enum):
    STALLS = "stalls"


@dataclass(frozen=True)
class Seat:
    number: int


@dataclass
class Show:
    waiting: deque[Seat] = field(default_factory=deque)
    days: dict[str, deque[date]] = field(default_factory=dict)
    sold: Counter[Kind] = field(default_factory=Counter)


SHOW = Show(deque([Seat(1)]), {"a": deque([date(2026, 1, 2)])}, Counter({Kind.STALLS: 2}))


def taking(kind: Any, default: Any = None) -> Log:
    """Returns the log of a class whose command has this annotation, and returns its argument."""

    class Echo(Replicated):
        @command
        def echo(self, value: kind = default) -> kind:
            return value

    return Log(ObjectMachine(Echo))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        *((deque[int], deque([1])), (deque, deque(["a"])), (Counter[str], Counter("aab")), (Counter, Counter("a"))),
        *((OrderedDict[str, int], OrderedDict(b=1, a=2)), (defaultdict[int, list[Seat]], {1: [Seat(2)]})),
        *((Fraction, Fraction(1, 3)), (Path, Path("/a")), (IPv4Address, ip_address("127.0.0.1")), (complex, 1j)),
        *((ZoneInfo, ZoneInfo("Europe/Paris")), (Show, SHOW), (Show | None, SHOW), (list[Show], [SHOW])),
    ],
    ids=str,
)
def test_collections_and_data_types_can_be_arguments_and_results(kind: Any, value: Any) -> None:
    assert taking(kind).call(1, "echo", value) == value
