"""The callers of :mod:`bench.workloads.workers`: a program that forks workers, as a web server does.

    python -m bench.programs.worker_pool CLIENT TARGET

Each JSON request on stdin names a method of :class:`WorkerPool` and its arguments, and gets a line of JSON.
"""

import asyncio
import json
import multiprocessing
import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from multiprocessing.connection import Connection
from typing import Any

from bench.programs.counter import START_TIMEOUT, answer
from bench.programs.table_clients import CLIENTS

VALUE = "v" * 16


def calls_of(table: Any, thread: int = 0) -> dict[str, Callable[[], Any]]:
    """Returns the calls by name. Each caller has its own key, so that none waits for a row lock."""
    key = f"key{os.getpid()}-{thread}"
    return {"set": partial(table.set, key, VALUE), "get": partial(table.get, key)}


def call_until(name: str, deadline: float, calls: dict[str, Callable[[], Any]]) -> int:
    """Calls at least once and until the deadline, and returns the number of calls."""
    call, count = calls[name], 0
    while not count or time.monotonic() < deadline:
        call()
        count += 1
    return count


def run_threads(pipe: Connection, tables: Sequence[Any]) -> None:
    """Answers the pool's requests with a thread for each table. A lone caller uses the main thread."""
    callers = [calls_of(table, thread) for thread, table in enumerate(tables)]
    for calls in callers:
        calls["set"]()
        assert VALUE in str(calls["get"]())
    pipe.send(os.getpid())
    with ThreadPoolExecutor(len(callers)) as threads:
        run_all = threads.map if len(callers) > 1 else map
        while request := pipe.recv():
            pipe.send(sum(run_all(partial(call_until, *request), callers)))


async def run_task(pipe: Connection, client: Any) -> None:
    """Answers the pool's requests with one asyncio task."""
    async with client.asynchronous() as table:
        calls = calls_of(table)
        await calls["set"]()
        assert VALUE in str(await calls["get"]())
        pipe.send(os.getpid())
        while request := await asyncio.to_thread(pipe.recv):
            name, deadline = request
            call, count = calls[name], 0
            while not count or time.monotonic() < deadline:
                await call()
                count += 1
            pipe.send(count)


class WorkerPool:
    """Worker processes that stay connected between measurements."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._pipes: list[Connection] = []

    def start(self, count: int, *style: Any) -> list[int]:
        """Adds workers, waits until each has made its first calls, and returns their process ids."""
        for _ in range(count):
            near, far = multiprocessing.Pipe()
            self._pipes.append(near)
            multiprocessing.get_context("fork").Process(target=self._work, args=(far, style), daemon=True).start()
            far.close()
        return [self._receive(pipe) for pipe in self._pipes[-count:]]

    def run(self, call: str, seconds: float) -> tuple[int, float]:
        """Returns the number of calls of all workers, and the seconds until the last call returned."""
        started = time.monotonic()
        for pipe in self._pipes:
            pipe.send((call, started + seconds))
        count = sum(self._receive(pipe, seconds) for pipe in self._pipes)
        return count, time.monotonic() - started

    def stop(self) -> None:
        """Lets the workers close their clients and exit."""
        while self._pipes:
            with self._pipes.pop() as pipe:
                pipe.send(None)
        for process in multiprocessing.active_children():
            process.join()

    def _work(self, pipe: Connection, style: Sequence[Any]) -> None:
        for inherited in self._pipes:
            inherited.close()  # Otherwise the workers would outlive a killed pool.
        match style:
            case ["blocking", threads]:
                with self._client.blocking(threads) as tables:
                    run_threads(pipe, tables)
            case ["asynchronous"]:
                asyncio.run(run_task(pipe, self._client))
            case ["embedded", address, data]:
                with self._client.embedded(address, data) as table:
                    run_threads(pipe, [table])

    @staticmethod
    def _receive(pipe: Connection, seconds: float = 0) -> int:
        if not pipe.poll(seconds + START_TIMEOUT):
            raise TimeoutError(f"a worker's call did not return within {START_TIMEOUT} s")
        return pipe.recv()


if __name__ == "__main__":
    client_name, target = sys.argv[1:]
    pool = WorkerPool(CLIENTS[client_name](target))
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        answer(getattr(pool, method)(*arguments))
