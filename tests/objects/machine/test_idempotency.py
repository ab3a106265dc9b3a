"""Idempotency keys: a command runs once, although different clients call it (G17)."""

import asyncio
import subprocess
import sys
from collections import OrderedDict
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import datetime, timedelta, timezone
from functools import partial
from random import Random
from typing import Any
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from pyraft_lite import CommandError, IdempotencyKeyError, command, idempotency_key, query
from pyraft_lite.locks import Locks
from pyraft_lite.objects.machine import idempotency
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import KeyedCommand
from pyraft_lite.objects.methods import Method, methods_of
from pyraft_lite.testing import LocalCluster
from tests.objects.codec.calls.test_encoder import echo_class
from tests.objects.machine.logs import Log, snapshot_of
from tests.support.sizes import size


class Basket(pydantic.BaseModel):
    tags: set[str] = set()
    amounts: dict[str, int] = {}


@dataclass
class Till(Locks):
    charges: list[int] = field(default_factory=list)

    @command
    def charge(self, amount: int, padding: int = 0) -> tuple[int, bytes]:
        self.charges.append(amount)
        if amount < 0:
            raise ValueError("negative", len(self.charges))
        return len(self.charges), bytes(padding)

    @command
    def buy(self, basket: Basket) -> int:
        self.charges.append(0)
        return len(self.charges)

    @query
    def all(self) -> list[int]:
        return self.charges


def keyed(key, call, *arguments):
    with idempotency_key(key):
        return call(*arguments)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(Till, tmp_path_factory.mktemp("nodes"), size=1) as cluster:
        yield cluster


@pytest.fixture(params=["memory", "nodes"])
def connection(request):
    return Till.in_memory() if request.param == "memory" else Till.connect(request.getfixturevalue("cluster").addresses)


@pytest.mark.filterwarnings("ignore:the command charge changed")
def test_a_repeated_call_gets_the_first_result_or_exception(connection):
    with connection as till:
        before, key, failing = len(till.all()), uuid4(), uuid4()
        for _ in range(2):
            assert keyed(key, till.charge, 5) == (before + 1, b"")
            with pytest.raises(ValueError, match=rf"'negative', {before + 2}"):
                keyed(failing, till.charge, -1)
        assert keyed(None, till.charge, 5) == (before + 3, b"")


def test_a_key_with_other_arguments_or_another_command_is_an_error(connection):
    with connection as till, idempotency_key(uuid4()):
        count, _ = till.charge(5)
        for call in (partial(till.charge, 6), partial(till.buy, Basket())):
            with pytest.raises(IdempotencyKeyError, match=r"rejected, since .* has already run.* use one key per call"):
                call()
        assert (till.charge(amount=5, padding=0)[0], len(till.all())) == (count, count)


async def test_a_call_keeps_its_key_if_it_is_awaited_after_the_block(connection):
    async with connection as till:
        keys = [uuid4(), uuid4()] * 5
        assert len({*await asyncio.gather(*(keyed(key, till.charge, 1) for key in keys))}) == 2


async def test_a_task_that_outlives_the_block_cannot_repeat_its_command(connection):
    async def later():
        with pytest.raises(IdempotencyKeyError, match=r"charge was not sent.*idempotency_key\(None\)"):
            await till.charge(1)
        with idempotency_key(None):
            charged, _ = await till.charge(1)
        return charged, await till.buy(Basket()), await till.buy(Basket())

    async with connection as till:
        with idempotency_key(uuid4()):
            count, _ = await till.charge(1)
            task = asyncio.create_task(later())
        assert await task == (count + 1, count + 2, count + 3)


async def test_a_task_makes_the_first_call_of_its_key_after_the_block(connection):
    async def later():
        return await till.charge(1)

    key, results = uuid4(), []
    async with connection as till:
        for _ in range(2):
            with idempotency_key(key):
                task = asyncio.create_task(later())
            results.append(await task)
    assert results[0] == results[1]


class Card(pydantic.BaseModel, extra="allow"):
    number: pydantic.SecretStr = pydantic.SecretStr("1")
    priority: int = 1
    tags: list[str] = pydantic.Field(default_factory=list)


@dataclass
class Payment:
    name: str
    cents: InitVar[int]

    def __post_init__(self, cents):
        self.amount = cents


def fingerprint(hint, value):
    method = methods_of(echo_class(hint))["echo"]
    return method.fingerprint(method.encode_arguments((value,), {}))


FIRST, SECOND, LAST = UUID(int=1), UUID(int=2), datetime.fromisoformat("9999-12-31T23:59:59-05:00")


@pytest.mark.parametrize(
    ("hint", "value", "equal", "different"),
    [
        (Card, Card(), Card(priority=1, tags=[]), Card(priority=2)),
        (Card, Card(number="2"), Card(number="2"), Card(number="3")),
        (Card, Card(a=1, b=2), Card(b=2, a=1), Card(a=1, b=3)),
        (Payment, Payment("a", 1), Payment("a", 1), Payment("a", 2)),
        (dict[UUID, int], {FIRST: 1, SECOND: 2}, {SECOND: 2, FIRST: 1}, {FIRST: 2, SECOND: 1}),
        (OrderedDict[str, int], OrderedDict(a=1, b=2), OrderedDict(a=1, b=2), OrderedDict(b=2, a=1)),
        (datetime, LAST, LAST.replace(hour=22, tzinfo=timezone(timedelta(hours=-6))), LAST.replace(second=0)),
        (Any, {"a": [1], "b": 2}, {"b": 2, "a": [1]}, [["a", [1]], ["b", 2]]),
        (int | str, 2**70, 2**70, str(2**70)),
    ],
)
def test_equal_arguments_and_only_those_are_the_same_call(hint, value, equal, different):
    assert fingerprint(hint, value) == fingerprint(hint, equal) != fingerprint(hint, different)


def test_a_new_field_or_parameter_with_a_default_leaves_the_call_the_same():
    older = make_dataclass("Order", [("name", str)])
    newer = make_dataclass("Order", [("name", str), ("rush", bool, False), ("tags", list, field(default_factory=list))])
    assert fingerprint(older, older("a")) == fingerprint(newer, newer("a")) != fingerprint(newer, newer("a", True))

    def charge(self, amount: int): ...

    methods = Method(charge, is_command=True), methods_of(Till)["charge"]
    assert len({each.fingerprint(each.encode_arguments((5,), {})) for each in methods}) == 1


def test_a_lock_ignores_the_key_of_its_block(connection):
    with connection as till:
        key, tokens, results = uuid4(), set(), set()
        for _ in range(2):
            with idempotency_key(key), till.hold("till") as token:
                tokens.add(token)
                results.add(till.charge(1))
        assert (len(tokens), len(results), till.holder("till")) == (2, 1, None)


def test_a_key_outlives_its_process_and_the_order_of_sets(cluster):
    program = f"""
import os
from tests.objects.machine.test_idempotency import *
till, tags = Till.connect({cluster.addresses!r}).open(), set("abcdefgh")
print(keyed("basket", till.buy, Basket(tags=tags, amounts=dict.fromkeys(tags, 1))), flush=True)
os._exit(0)"""
    first = int(subprocess.check_output(["env", "PYTHONHASHSEED=48", sys.executable, "-c", program]))
    with Till.connect(cluster.addresses) as till:
        tags = set("abcdefgh")
        assert keyed("basket", till.buy, Basket(tags=tags, amounts=dict.fromkeys(tags, 1))) == first == len(till.all())


@pytest.mark.parametrize(("key", "error"), [("", ValueError), (b"key", TypeError), (object(), TypeError)])
def test_an_invalid_key_is_rejected(key, error):
    with pytest.raises(error, match="idempotency key"), idempotency_key(key):
        pass


def test_a_key_lasts_24_hours():
    now = 1000.0
    with Till.in_memory(clock=lambda: now) as till:
        keyed("a", till.charge, 1)
        now += 24 * 3600
        assert keyed("a", till.charge, 1)[0] == 1
        now += 1
        assert keyed("a", till.charge, 2)[0] == keyed("a", till.charge, 2)[0] == 2


def test_responses_are_dropped_before_new_keys_are_rejected(monkeypatch):
    monkeypatch.setattr(idempotency, "MAX_BYTES", 10 * idempotency.KEY_BYTES)
    now = 1000.0
    with Till.in_memory(clock=lambda: now) as till:
        for key in range(10):
            assert keyed(key, till.charge, key, 500)[0] == key + 1
        with pytest.raises(CommandError, match="charge ran, but the nodes have dropped its result"):
            keyed(0, till.charge, 0, 500)
        with pytest.raises(IdempotencyKeyError, match="limit of 10 idempotency keys"):
            keyed(10, till.charge, 10)
        assert till.charge(11)[0] == 11
        now += 24 * 3600 + 1
        assert [keyed(key, till.charge, key)[0] for key in range(10, 20)] == [*range(12, 22)]


@pytest.mark.parametrize("seed", range(size(2, 10)))
def test_keys_stay_within_their_limit_and_are_never_forgotten_early(monkeypatch, seed):
    monkeypatch.setattr(idempotency, "MAX_BYTES", 20 * idempotency.KEY_BYTES)
    monkeypatch.setattr(idempotency, "EXPIRIES_PER_ENTRY", 1)
    random, ran, rejected = Random(seed), {}, 0
    log, restarted = Log(ObjectMachine(Till)), Log(ObjectMachine(Till))
    method = log.machine.methods["charge"]
    for _ in range(300):
        key, count = random.randrange(40), len(log.machine.state.charges)
        log.time = restarted.time = log.time + random.expovariate(1 / 3000) * random.choice([1] * 30 + [40])
        arguments = msgspec.Raw(method.encode_arguments((key, key * 20), {}))
        entry = KeyedCommand(0, 0, 0, "charge", arguments, 0, bytes([key]), method.fingerprint(bytes(arguments)))
        response = log.apply(entry)
        restarted.machine.restore(snapshot_of(restarted.machine))
        assert restarted.apply(entry) == response
        if len(log.machine.state.charges) > count:
            assert log.time - ran.get(key, -1e9) > idempotency.LIFETIME - 1e-3
            ran[key] = log.time
        else:
            live = [each for each in ran if log.time - ran[each] <= idempotency.LIFETIME + 1e-3]
            assert key in live or len(live) == 20
            rejected += key not in live
        uses, responses = log.machine.keys.stored
        assert len(uses) * idempotency.KEY_BYTES + sum(map(len, responses.values())) <= idempotency.MAX_BYTES
    assert rejected, "the keys reached their limit"
