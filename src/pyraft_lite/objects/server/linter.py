"""Warns about commands and queries that can make the replicas diverge, or that read a clock that stands still."""

import inspect
import logging
import warnings
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_tb
from typing import Any

from pyraft_lite.objects.base import Base
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.records import attributes_of, fields_of, info_of
from pyraft_lite.objects.codec.state.encoder import Encoder
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.server.impurity import ImpurityProfiler, is_application

FIRST_CALLS = 5
"""Calls of each command that a node inspects after its start."""

FREE_BYTES, BYTES_PER_CALL = 50_000, 10
"""How much of the state a test encodes for each method: at first, and per call. This keeps a long test linear."""

logger = logging.getLogger("node")


class Linter:
    """Inspects the first calls of each command, and logs its findings.

    Args:
        is_test: Inspect all calls, also compare the state before and after them, and issue Python warnings.
    """

    def __init__(self, *, is_test: bool = False) -> None:
        self._is_test = is_test
        self._index = 0  # Of the last command that was inspected.
        self._calls: Counter[str] = Counter()
        self._encoded_bytes: Counter[str] = Counter()
        self._clock_readers: set[str] = set()
        self._reported: set[tuple[str, int]] = set()

    def begin(self, method: Method, state: Base) -> Callable[[BaseException | None], None]:
        """Starts to inspect a call, if it is due. Returns the function to call afterwards, with the exception."""
        if not self._is_test and (not method.is_command or self._calls[method.name] >= FIRST_CALLS):
            return _do_nothing
        if method.is_command:
            if state.log.index <= self._index:  # Simulated nodes share a linter, and one run per entry suffices.
                return _do_nothing
            self._index = state.log.index
        self._calls[method.name] += 1
        allowance = FREE_BYTES + BYTES_PER_CALL * self._calls[method.name]
        before = self._encode(method, state) if self._is_test and self._encoded_bytes[method.name] < allowance else {}
        profiler = ImpurityProfiler(method.function.__module__)

        def finish(error: BaseException | None) -> None:
            profiler.stop()
            for file, line, text in profiler.findings:
                self._warn(file, line, f"the command {method.name} can make the replicas diverge, since it {text}")
            if before and (error is not None or not method.is_command):
                after = self._encode(method, state)
                if changed := [name for name in after if after[name] != before.get(name)]:
                    self._warn_of_change(method, f"{type(state).__name__}.{changed[0]}", error)

        if method.is_command:
            profiler.start()
        return finish

    def warn_of_idle_clock(self, method: Method, kind: str) -> None:
        """Reports that a query of a ``kind`` that cannot advance the clock has read it."""
        if method.name in self._clock_readers:
            return
        self._clock_readers.add(method.name)
        code = inspect.unwrap(method.function).__code__
        text = f"the {kind} query {method.name} reads self.log.time, which stands still on an idle cluster"
        advice = "call it as a plain @query, or add a timed command with @command(every=...)"
        self._warn(code.co_filename, code.co_firstlineno, f"{text}: {advice}")

    def _encode(self, method: Method, state: Base) -> dict[str, bytes]:
        encoded, names = {}, Names(type(state))
        for name, value in _declared(state).items():
            encoded[name] = b""
            with suppress(Exception):  # A snapshot reports values that cannot be stored.
                encoded[name] = b"".join(_FieldEncoder(names).encode(value))
            self._encoded_bytes[method.name] += 50 + len(encoded[name])  # An encoder costs as much as 50 bytes.
        return encoded

    def _warn_of_change(self, method: Method, field: str, error: BaseException | None) -> None:
        code, module = inspect.unwrap(method.function).__code__, method.function.__module__
        if error is None or not method.is_command:
            text = f"the query {method.name} changed {field}, so the replicas diverge: change it only in commands"
            self._warn(code.co_filename, code.co_firstlineno, text)
        elif places := [each for each in walk_tb(error.__traceback__) if is_application(each[0], module)]:
            text = f"the command {method.name} changed {field} and then raised {type(error).__name__}"
            self._warn(places[-1][0].f_code.co_filename, places[-1][1], f"{text}; there is no rollback: validate first")

    def _warn(self, file: str, line: int, text: str) -> None:
        if (file, line) in self._reported:
            return
        self._reported.add((file, line))
        if self._is_test:
            with suppress(RuntimeWarning):  # With ``-W error`` it is logged instead, so that the call still succeeds.
                warnings.warn_explicit(text, RuntimeWarning, file, line)
                return
        logger.warning("%s:%d: %s", file, line, text)


def _do_nothing(error: BaseException | None) -> None: ...


class _FieldEncoder(Encoder):
    """Encodes records without the attributes that are not fields, such as caches."""

    def _rule_for(self, kind: type, value: Any) -> Callable[[Any], Any]:
        return self._record if fields_of(kind) else super()._rule_for(kind, value)

    def _record(self, value: Any) -> list[Any]:
        return self._reference(value) or [type(value).__name__, *map(self._encode, _declared(value).values())]

    def _function(self, value: Any) -> list[Any]:
        return [value.__qualname__]


def _declared(record: Any) -> dict[str, Any]:
    """Returns the fields of an object, except those with ``compare=False``; if it has none, all attributes."""
    fields, attributes = fields_of(type(record)), attributes_of(record)
    ignored = info_of(type(record)).uncompared | ({"log"} if isinstance(record, Base) else set())
    return {name: attributes.get(name) for name in fields or attributes if name not in ignored}
