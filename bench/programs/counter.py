"""The program that :mod:`bench.workloads.classes` measures: a counter, and threads or tasks that call it.

    python -m bench.programs.counter {threads,tasks} PEERS [ADDRESS DIRECTORY]

With an address, the program has a node inside; otherwise it is a client. It answers each JSON request on stdin with a
line of JSON. It uses only the public API, so that it also runs on the sources of a different commit.
"""

import asyncio
import json
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

from pyraft_lite import Replicated, command, query

TIMEOUT = 10
START_TIMEOUT = 60

Calls = dict[str, Callable[[], Any]]
Metrics = dict[str, float]


@dataclass
class Counter(Replicated):
    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @query
    def read(self) -> int:
        return self.value

    @query(local=True)
    def peek(self) -> int:
        return self.value


class Stopwatch:
    """Measures real time, and the CPU time of all threads of the process."""

    def start(self, seconds: float) -> None:
        self._started, self._cpu = time.perf_counter(), time.process_time()
        self.deadline = self._started + seconds

    def metrics(self, calls: int) -> Metrics:
        return {
            "calls/s": calls / (time.perf_counter() - self._started),
            "caller CPU µs/call": 1e6 * (time.process_time() - self._cpu) / calls,
        }


def call_from_threads(call: Callable[[], object], callers: int, seconds: float) -> Metrics:
    """Measures threads that each wait for a response before their next call. The first call is a warm-up."""
    watch = Stopwatch()
    warmed_up = threading.Barrier(callers, partial(watch.start, seconds), START_TIMEOUT)

    def caller(_: int) -> int:
        call()
        warmed_up.wait()
        call()  # On a busy machine, the deadline may have passed already.
        count = 1
        while time.perf_counter() < watch.deadline:
            call()
            count += 1
        return count

    with ThreadPoolExecutor(callers) as pool:
        return watch.metrics(sum(pool.map(caller, range(callers))))


async def call_from_tasks(call: Callable[[], Awaitable[object]], callers: int, seconds: float) -> Metrics:
    """Measures tasks as :func:`call_from_threads` measures threads."""
    watch = Stopwatch()

    async def caller() -> int:
        await call()
        count = 1
        while time.perf_counter() < watch.deadline:
            await call()
            count += 1
        return count

    await asyncio.gather(*(call() for _ in range(callers)))
    watch.start(seconds)
    return watch.metrics(sum(await asyncio.gather(*(caller() for _ in range(callers)))))


def answer(value: object) -> None:
    """Prints one line of JSON."""
    print(json.dumps(value), flush=True)


def calls_of(counter: Any) -> Calls:
    """Returns the calls of a replicated counter by their names in the results."""
    return {"command": partial(counter.add, 1), "query": counter.read, "local query": counter.peek}


def connection_to(peers: str, address: str = "", directory: str = "") -> Any:
    """Returns a connection with a node inside if there is an address, and otherwise that of a client."""
    if address:
        return Counter.node(address, data=directory, peers=peers, timeout=TIMEOUT)
    return Counter.connect(peers, timeout=TIMEOUT)


def run_threads(*arguments: str) -> None:
    """Runs a program that calls from threads."""
    connection = connection_to(*arguments)
    with connection as counter:
        connection.wait_ready(START_TIMEOUT)
        answer("ready")
        for line in sys.stdin:
            name, callers, seconds = json.loads(line)
            answer(call_from_threads(calls_of(counter)[name], callers, seconds))


async def run_tasks(*arguments: str) -> None:
    """Runs a program that calls from asyncio."""
    connection = connection_to(*arguments)
    async with connection as counter:
        await connection.ready(START_TIMEOUT)
        answer("ready")
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, callers, seconds = json.loads(line)
            answer(await call_from_tasks(calls_of(counter)[name], callers, seconds))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["threads", *arguments]:
            run_threads(*arguments)
        case ["tasks", *arguments]:
            asyncio.run(run_tasks(*arguments))
        case _:
            sys.exit(__doc__)
