"""Values that backends commonly keep. Each has an expression that makes it, one that reads ``v``, and a change."""

# ruff: noqa: F401  # The expressions use the imports.
import array
import collections
import copyreg
import decimal
import email
import email.policy
import enum
import functools
import io
import json
import logging
import operator
import random
import threading
import time
import typing
import weakref
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from pathlib import PurePosixPath
from types import SimpleNamespace
from xml.etree import ElementTree

import attrs
import dateutil.parser
import dateutil.relativedelta
import dateutil.tz
import django.conf
import markupsafe
import msgspec
import numpy
import pendulum
import pydantic
import pytz
import sortedcontainers
import starlette.datastructures
import yarl
from django.http import QueryDict
from google.protobuf import struct_pb2
from werkzeug.datastructures import Headers, ImmutableMultiDict, MultiDict

if not django.conf.settings.configured:
    django.conf.settings.configure()

T = typing.TypeVar("T")


class Value(typing.NamedTuple):
    source: str
    reading: str = "v"
    change: str = ""

    def make(self):
        return eval(f"lambda: {self.source}", globals())()  # In a function, as in a command.

    def read(self, value):
        return type(value).__qualname__, repr(eval(self.reading, globals() | {"v": value}))

    def modify(self, value):
        exec(self.change, globals() | {"v": value})
        return value


def after(value, statement):
    return Value("", change=statement).modify(value)


class User(pydantic.BaseModel):
    name: str
    age: int = 0


class Event(pydantic.BaseModel):
    at: datetime
    _seen: int = 0


class Former(pydantic.BaseModel):
    name: str = pydantic.Field("", deprecated=True)
    _seen: int = 0


class Setting(pydantic.BaseModel, typing.Generic[T], validate_assignment=True):
    value: T


class Job(msgspec.Struct, dict=True):
    name: str

    def __post_init__(self):
        self.attempts, self.lock, self.itself = 0, threading.Lock(), self


class Stock(msgspec.Struct):
    count: int
    events: list = []

    def __post_init__(self):
        assert self.count > 0
        self.events.append("created")


class Cents:
    def __get__(self, owner, kind):
        return self if owner is None else owner.__dict__["price"]

    def __set__(self, owner, value):
        owner.__dict__["price"] = value * 100


class Priced:
    price = Cents()


class Weak:
    def __init__(self, target):
        self.get = weakref.ref(target)

    def __reduce__(self):
        return Weak, (self.get(),)


class Recent(collections.OrderedDict):
    size = 1

    def __init__(self, size):
        self.size = size

    def __setitem__(self, key, value):
        super().__setitem__(key, value)
        if len(self) > self.size:
            self.popitem(last=False)


class RecentWithHook(Recent):
    def __setstate__(self, state):
        vars(self).update(state)


class Reinitialized(list):
    def __setstate__(self, state):
        self.__init__()
        vars(self).update(state)


class FormattedError(Exception):
    def __init__(self, key):
        super().__init__(f"no {key}")

    def __reduce__(self):
        return FormattedError, self.args


class Summed(dict):
    total = 0

    def __setitem__(self, key, value):
        super().__setitem__(key, value)
        self.total += value


class Resummed(Summed):
    def __getstate__(self):
        return {"version": 1}

    def __setstate__(self, state):
        self.total = 0


class Votes(collections.Counter):
    def __init__(self, title):
        self.title = title


class Index(collections.defaultdict):
    def __init__(self):
        super().__init__(list)


class Tally(collections.Counter):
    def __init__(self, counts=()):
        super().__init__(counts)
        self.size, self.lock = self.total(), threading.Lock()

    def __getstate__(self):
        return {"counts": dict(self)}

    def __setstate__(self, state):
        self.__init__(state["counts"])


class Postings(collections.defaultdict):
    def __getstate__(self):
        return dict(self)

    def __setstate__(self, state):
        for word, pages in state.items():
            self[word].extend(pages)


class Customer(msgspec.Struct, dict=True, eq=False):
    email: str
    prices: list

    def __post_init__(self):
        self.key = self.email.lower()

    def __hash__(self):
        return hash(self.key)

    def __eq__(self, other):
        return self.key == other.key


class Key(PurePosixPath):
    pass


class Kind(enum.Enum):
    KNOWN = "known"

    @classmethod
    def _missing_(cls, value):
        return after(object.__new__(cls), f"v._name_ = v._value_ = {value!r}")


class Missing:
    def __reduce__(self):
        return "MISSING"

    def __bool__(self):
        return False


MISSING = Missing()


class Guarded:
    def __init__(self, count=0):
        self.count, self.lock = count, threading.Lock()

    def read(self):
        with self.lock:
            return self.count


copyreg.pickle(Guarded, lambda value: (Guarded, (value.count,)))


class Constructed(Guarded):
    def __reduce__(self):
        return Constructed, (), {"count": self.count}


class WithSetter(Guarded):
    def __reduce__(self):
        return WithSetter, (), self.count, None, None, Guarded.__init__


@dataclass(frozen=True)
class FrozenError(Exception):
    code: int


@dataclass(frozen=True, slots=True)
class Late:
    later: int = field(init=False)


ZONED = "v.isoformat(), v.fold, type(v.tzinfo).__name__, (v + timedelta(90)).isoformat()"
MODEL = "vars(v), sorted(map(str, v.model_fields_set))"
AMBIGUOUS = "2030, 10, 27, 2, 30"

ZONES = [
    Value("Event(at='2030-01-01T09:00:00-02:30').at", ZONED),
    Value("dateutil.parser.isoparse('2030-01-01T09:00:00Z')", ZONED),
    Value("dateutil.parser.parse('2030-01-01T09:00:00+02:00')", ZONED),
    Value(f"datetime({AMBIGUOUS}, fold=1, tzinfo=dateutil.tz.gettz('Europe/Paris'))", ZONED),
    Value(f"pytz.timezone('Europe/Paris').localize(datetime({AMBIGUOUS}), is_dst=True)", ZONED),
    Value("datetime(2030, 1, 1, tzinfo=pytz.utc)", "v.tzinfo is pytz.utc"),
    Value(f"datetime({AMBIGUOUS}, fold=1, tzinfo=pendulum.timezone('Europe/Paris'))", ZONED),
    Value("datetime(2030, 1, 1, tzinfo=pendulum.fixed_timezone(3600))", ZONED),
]


@attrs.define
class JobError(Exception):
    code: int
    attempts: int = 0


LIKE_PICKLE = [
    Value("JobError(3, 2)", "v.code, v.attempts", "v.attempts = 5"),
    *ZONES,
    Value("time.gmtime(86400)", "v, v.tm_zone"),
    Value("decimal.Context(prec=6)", change="v.prec = 9"),
    Value("array.array('i', [1, 2])", change="v[0] = 5"),
    Value("io.StringIO('abc')", "v.getvalue()", "v.write('x')"),
    Value("random.Random(7)", "v.getstate()", "v.random()"),
    Value("iter([1, 2, 3])", "operator.length_hint(v)", "next(v)"),
    Value("[max, str.lower, operator.itemgetter(1), ..., type(None), int | None, list[int]]"),
    Value("{10**5000, 'a'}", "v == {10**5000, 'a'}"),
    Value("SimpleNamespace(logger=logging.getLogger('app'))", "v.logger is logging.getLogger('app')"),
    Value("email.message_from_string('To: a@example.com', policy=email.policy.default)", "str(v)", "v['Cc'] = 'b'"),
    Value("ElementTree.fromstring('<a><b/></a>')", "ElementTree.tostring(v)", "v.set('y', '2')"),
    Value("UnicodeDecodeError('utf-8', b'a', 0, 1, 'bad')", "str(v), v.reason"),
    Value("json.JSONDecodeError('bad', 'text', 2)", "str(v), v.colno"),
    Value("[Key(), Key('a/b')]"),
    Value("Kind('new')", "v.value"),
    Value("MISSING", "v is MISSING"),
    Value("Guarded(3).read", "v()", "v.__self__.count = 4"),
    Value("Constructed(3)", "v.read()", "v.count = 4"),
    Value("WithSetter(3)", "v.read()", "v.count = 4"),
    Value("[after(Priced(), 'v.price = 2') for _ in 'ab']", "v[1].price", "v[1].price = 3"),
    Value("Tally('aab')", "v, v.size", "v['c'] += 1"),
    Value("Postings(list, a=[1, 2])", change="v['b'].append(3)"),
    Value("{Customer('A', [1])}", "v, Customer('a', []) in v"),
    Value("after(Summed(), 'v[1] = 2')", "v, v.total", "v[2] = 3"),
    Value("after({'a': Priced()}, 'v[1] = Weak(*v.values())')", "v['a'] is v[1].get()"),
    Value("User(name='A').model_copy(update={'mail': 'a', 1: 2, '_x': 3})", MODEL, "v.age = 1"),
    Value("[User.model_construct(age=1), after(User(name='A'), 'del v.age')]", "[*map(vars, v)]"),
    Value("Event.model_construct().model_copy(update={'on': 1})", MODEL),
    Value("Former(name='A')", MODEL, "v.name = 'B'"),
    Value("MultiDict([('a', 1), ('a', 2)])", change="v.add('a', 3)"),
    Value("ImmutableMultiDict([('a', 1), ('a', 2)])"),
    Value("QueryDict('a=1&a=2')", "v, v._mutable"),
    Value("QueryDict('a=1&a=2', mutable=True)", change="v.setlist('a', ['0', '2'])"),
    Value("Headers([('A', '1')])", change="v.add('B', '3')"),
    Value("markupsafe.Markup('<b>')", "v + '<'"),
    Value("starlette.datastructures.URL('https://example.com/a')", "v.hostname"),
    Value("yarl.URL('https://example.com/a')", "v.host"),
    Value("dateutil.relativedelta.relativedelta(months=1)", change="v.months = 2"),
    Value("sortedcontainers.SortedList([3, 1, 2])", "v, v[1]", "v.add(0)"),
    Value("sortedcontainers.SortedDict(b=1, a=2)", "v, v.peekitem(0)", "v['a'] = 0"),
    Value("sortedcontainers.SortedSet('hello')", change="v.add('a')"),
    Value("numpy.arange(6.0).reshape(2, 3).T", change="v[0, 0] = 9"),
    Value("numpy.array([{'a': 1}, None])", change="v[0]['a'] = 2"),
    Value("[numpy.mean([1, 2]), numpy.int64(3), numpy.datetime64('2030-01-01')]"),
    Value("numpy.random.default_rng(7)", "v.bit_generator.state", "v.random()"),
    Value("after(struct_pb2.Struct(), 'v.update(dict.fromkeys(map(str, range(9))))')", "sorted(v)", "v['z'] = 2"),
]

BEYOND_PICKLE = [
    Value(f"pendulum.datetime({AMBIGUOUS}, tz='Europe/Paris', fold=1)", ZONED),
    Value("pendulum.duration(months=1, days=9)"),
    Value("Setting[int](value=0)", change="v.value = '5'"),
    Value("Setting[list[Setting[date | None]]](value=[])", change="v.value = [{'value': '2030-01-01'}]"),
    Value("after(Job('a'), 'v.attempts = 3')", "v.attempts, v.lock.locked(), v.itself is v"),
    Value("after(Stock(1), 'v.count = 0')"),
    Value("after(Recent(2), 'v.update(a=1, b=2)')", change="v['c'] = 3"),
    Value("after(RecentWithHook(2), 'v.update(a=1, b=2)')", change="v['c'] = 3"),
    Value("after(Votes('lunch'), 'v[1] += 1')", "v, v.title", "v.title = 'tea'"),
    Value("after(Index(), 'v[1].append(2)')", change="v[3].append(4)"),
    Value("after(Reinitialized([1, 2]), 'v.name = 1')"),
    Value("FormattedError(1)"),
    Value("after(Resummed(), 'v[1] = 2')", "v, v.total"),
    Value("FrozenError(code=404)"),
    Value("Late()", "hasattr(v, 'later')"),
]
