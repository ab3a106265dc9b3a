"""The program that :mod:`bench.workloads.values` measures: a class that takes, returns and stores records.

    python -m bench.programs.value_store node ADDRESS FLAGS...
    python -m bench.programs.value_store client ADDRESS

The client answers each JSON request on stdin with a line of JSON. The program uses only the public API, so that it also
runs on the sources of a different commit.
"""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import cache, partial
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from bench.programs.counter import START_TIMEOUT, Metrics, answer
from pyraft_lite import Replicated, command, query, serve

REPEATS = 3
WARM_UP_CALLS = 8
"""A node inspects the first calls of a command, which slows them down."""


@dataclass
class Flat:
    sku: str
    count: int
    price: float


class Status(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Order:
    number: int
    created: datetime
    status: Status
    item: Flat


class Model(BaseModel):
    sku: str
    count: int
    price: float


KINDS: dict[str, Any] = {"flat": list[Flat], "nested": list[Order], "model": list[Model], "dict": dict[str, int]}


def make_records(kind: str, count: int) -> Any:
    """Returns ``count`` records of one of the ``KINDS``."""
    numbers, start = range(count), datetime(2025, 1, 1, tzinfo=UTC)
    if kind == "dict":
        return {f"s{n}": n for n in numbers}
    if kind == "nested":
        return [Order(n, start + timedelta(seconds=n), Status.PAID, Flat(f"s{n}", n, 1.5)) for n in numbers]
    return [(Model if kind == "model" else Flat)(sku=f"s{n}", count=n, price=1.5) for n in numbers]


cached_records = cache(make_records)


@dataclass
class ValueStore(Replicated):
    kept: Any = None

    @query
    def ask_int(self, value: int) -> None: ...

    @query
    def ask_flat(self, value: Flat) -> None: ...

    @command
    def put_flat(self, value: list[Flat]) -> None: ...

    @command
    def put_nested(self, value: list[Order]) -> None: ...

    @command
    def put_model(self, value: list[Model]) -> None: ...

    @command
    def put_dict(self, value: dict[str, int]) -> None: ...

    @query
    def get_flat(self, count: int) -> list[Flat]:
        return cached_records("flat", count)

    @query
    def get_nested(self, count: int) -> list[Order]:
        return cached_records("nested", count)

    @query
    def get_model(self, count: int) -> list[Model]:
        return cached_records("model", count)

    @query
    def get_dict(self, count: int) -> dict[str, int]:
        return cached_records("dict", count)

    @command
    def keep(self, kind: str, count: int) -> None:
        self.kept = make_records(kind, count)

    @query(local=True)
    def cpu_seconds(self) -> float:
        return time.process_time()


def cpu_time(work: Callable[[], object], clock: Callable[[], float] = time.process_time) -> float:
    """Returns the CPU time of one run, in seconds."""
    began = clock()
    work()
    return clock() - began


def least_cpu_time(work: Callable[[], object]) -> float:
    """Returns the CPU time of the fastest of several runs, in seconds."""
    return min(cpu_time(work) for _ in range(REPEATS))


def measure_calls(store: Any, kind: str, count: int) -> Metrics:
    """Returns the CPU seconds of each side for a call that takes the records, and for one that returns them."""

    def both_sides(call: Callable[[], object]) -> tuple[float, float]:
        began = store.cpu_seconds()
        return cpu_time(call), store.cpu_seconds() - began

    records = make_records(kind, count)
    put, get = getattr(store, f"put_{kind}"), getattr(store, f"get_{kind}")
    for _ in range(WARM_UP_CALLS):
        put(make_records(kind, 1))
    assert get(count) == records
    times = {}
    for name, call in ("arguments", partial(put, records)), ("result", partial(get, count)):
        client, leader = zip(*(both_sides(call) for _ in range(REPEATS)), strict=True)
        times |= {f"{name}, client": min(client), f"{name}, leader": min(leader)}
    return times


def measure_load(address: str, backup: str) -> float:
    """Saves the node's state in the file ``backup``, and returns the CPU seconds for loading it."""

    def load() -> float:
        began = time.process_time()
        with ValueStore.in_memory(restore=backup):
            return time.process_time() - began

    raftadmin = Path(sys.executable).with_name("raftadmin")
    subprocess.run([raftadmin, address, "backup", backup], check=True, stdout=subprocess.DEVNULL)
    return min(load() for _ in range(REPEATS))


async def measure_single(rounds: int, calls: int = 100) -> float:
    """Returns the CPU seconds that one record adds to a query in memory. The cost of the network would hide them."""

    async def run(method: Any, value: object) -> float:
        began = time.process_time()
        for _ in range(calls):
            await method(value)
        return (time.process_time() - began) / calls

    record = Flat("s1", 1, 1.5)
    async with ValueStore.in_memory() as store:
        times = [(await run(store.ask_flat, record), await run(store.ask_int, 1)) for _ in range(rounds)]
    with_record, with_number = zip(*times, strict=True)
    return min(with_record) - min(with_number)


def run_client(address: str) -> None:
    """Answers requests until stdin is closed."""
    with ValueStore.connect(address, timeout=START_TIMEOUT) as store:
        for _ in range(WARM_UP_CALLS):
            store.keep("dict", 0)
        handlers: dict[str, Callable[..., object]] = {
            "calls": partial(measure_calls, store),
            "keep": store.keep,
            "leader CPU": store.cpu_seconds,
            "load": partial(measure_load, address),
            "single": lambda rounds: asyncio.run(measure_single(rounds)),
        }
        for line in sys.stdin:
            name, *arguments = json.loads(line)
            answer(handlers[name](*arguments))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["node", *_]:
            del sys.argv[1]
            serve(ValueStore)
        case ["client", address]:
            run_client(address)
        case _:
            sys.exit(__doc__)
