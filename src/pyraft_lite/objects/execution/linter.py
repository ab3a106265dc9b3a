"""Warns about methods that can make the replicas diverge, lose data, or read a clock that stands still."""

import inspect
import logging
import warnings
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from traceback import walk_tb
from typing import Any
from uuid import UUID

from pyraft_lite.objects.base import Base
from pyraft_lite.objects.codec.classes import Names
from pyraft_lite.objects.codec.records import attributes_of, fields_of, info_of
from pyraft_lite.objects.codec.state.codec import StateCodec
from pyraft_lite.objects.codec.state.encoder import Encoder
from pyraft_lite.objects.codec.state.foreign import PublicValue, is_foreign, public_value_of
from pyraft_lite.objects.execution.impurity import ImpurityProfiler, harmless_calls_of, is_application
from pyraft_lite.objects.methods import Method
from pyraft_lite.program.logs import escape_control

FIRST_CALLS = 5
"""Calls of each command that a node inspects after its start."""

FREE_BYTES = 50_000
"""How much of the state a test encodes for each method at first."""

BYTES_PER_CALL = 10
"""What each call adds to that allowance. This keeps a long test linear."""

TRIAL_UNITS = 3000
"""The budget for storing values on trial after one of a command's first calls. The fields share it."""

MIN_TRIAL_UNITS = 200
"""The smallest share of a field."""

logger = logging.getLogger("node")


class Linter:
    """Inspects the first calls of each command, and logs its findings.

    Args:
        is_test: Inspect all calls, also compare the state before and after them, and issue Python warnings.
    """

    def __init__(self, *, is_test: bool = False) -> None:
        self.is_test = is_test
        self._index = 0  # Of the last command that was inspected.
        self._calls: Counter[str] = Counter()
        self._encoded_bytes: Counter[str] = Counter()
        self._clock_readers: set[str] = set()
        self._trials: Counter[str] = Counter()
        self._problems: set[tuple[str, type]] = set()
        self._reported: set[tuple[str, int]] = set()

    def begin(self, method: Method, state: Base) -> Callable[[BaseException | None], None]:
        """Starts to inspect a call, if it is due. Returns the function to call afterwards, with the exception."""
        if not self.is_test and (not method.is_command or self._calls[method.name] >= FIRST_CALLS):
            return _do_nothing
        if method.is_command:
            if state.log.index <= self._index:  # Simulated nodes share a linter, and one run per entry suffices.
                return _do_nothing
            self._index = state.log.index
        self._calls[method.name] += 1
        allowance = FREE_BYTES + BYTES_PER_CALL * self._calls[method.name]
        before = {}
        if self.is_test and self._encoded_bytes[method.name] < allowance:
            before = self._encode(method, state)
        profiler = ImpurityProfiler(method.function.__module__, harmless_calls_of(type(state)))

        def finish(error: BaseException | None) -> None:
            profiler.stop()
            for file, line, text in profiler.findings:
                self._warn(file, line, f"the command {method.name} can make the replicas diverge, since it {text}")
            if before and (error is not None or not method.is_command):
                after = self._encode(method, state)
                changed = [name for name in after if after[name] != before.get(name)]
                if changed:
                    self._warn_of_change(method, f"{type(state).__name__}.{changed[0]}", error)

        if method.is_command:
            profiler.start()
        return finish

    def check_stored(self, method: Method, arguments: dict[str, Any], state: Base, codec: StateCodec) -> None:
        """Reports values that would not survive a restart, if the command that has just run is among its first."""
        if self._trials[method.name] >= FIRST_CALLS or self._trials[method.name] == self._calls[method.name]:
            return
        self._trials[method.name] += 1
        units = max(TRIAL_UNITS // len(attributes_of(state)), MIN_TRIAL_UNITS)
        keys = [each for each in arguments.values() if type(each) in (int, str, UUID)]
        try:
            problems = [*codec.find_problems(state, units, keys, is_test=self.is_test)]
        except Exception:  # A hook of the program, such as the ``__repr__`` of a key, must not stop the node.
            logger.debug("cannot check the values that %s has stored", method.name, exc_info=True)
            return
        code = inspect.unwrap(method.function).__code__
        for field, path, kind, reason in problems:
            if (field, kind) not in self._problems:
                self._problems.add((field, kind))
                text = f"after the command {method.name}, {path} cannot survive a restart: {reason}"
                self._issue(code.co_filename, code.co_firstlineno, escape_control(text))

    def check_restart(self, state: Base, codec: StateCodec) -> None:
        """Raises TypeError if a node could not restart with a state, and warns if the state would change."""
        path = codec.check_restart(state)
        if path:
            file = getattr(inspect.getmodule(type(state)), "__file__", None) or "<unknown>"
            text = (
                f"{path} is different after a restart: fix how it is pickled, or, for a cache, prefix its name with _"
            )
            self._warn(file, getattr(type(state), "__firstlineno__", 1), text)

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
        encoded = {}
        names = Names(type(state))
        for name, value in _declared(state).items():
            encoded[name] = b""
            with suppress(Exception):  # A snapshot reports values that cannot be stored.
                encoded[name] = b"".join(_FieldEncoder(names, type(state)).encode(value))
            self._encoded_bytes[method.name] += 50 + len(encoded[name])  # An encoder costs as much as 50 bytes.
        return encoded

    def _warn_of_change(self, method: Method, field: str, error: BaseException | None) -> None:
        if error is None or not method.is_command:
            code = inspect.unwrap(method.function).__code__
            text = f"the query {method.name} changed {field}, so the replicas diverge: change it only in commands"
            self._warn(code.co_filename, code.co_firstlineno, text)
            return
        module = method.function.__module__
        places = [(frame, line) for frame, line in walk_tb(error.__traceback__) if is_application(frame, module)]
        if places:
            frame, line = places[-1]
            text = f"the command {method.name} changed {field} and then raised {type(error).__name__}"
            self._warn(frame.f_code.co_filename, line, f"{text}; there is no rollback: validate first")

    def _warn(self, file: str, line: int, text: str) -> None:
        if (file, line) not in self._reported:
            self._reported.add((file, line))
            self._issue(file, line, text)

    def _issue(self, file: str, line: int, text: str) -> None:
        if self.is_test:
            with suppress(RuntimeWarning):  # With ``-W error`` it is logged instead, so that the call still succeeds.
                warnings.warn_explicit(text, RuntimeWarning, file, line)
                return
        logger.warning("%s:%d: %s", file, line, text)


def _do_nothing(error: BaseException | None) -> None: ...


class _FieldEncoder(Encoder):
    """Encodes only the fields of records, and the public values of foreign objects. The rest may be caches."""

    def __init__(self, names: Names, root: type) -> None:
        super().__init__(names)
        self._root = root

    def _rule_for(self, kind: type, value: Any) -> Callable[[Any], Any]:
        if fields_of(kind):
            return self._record
        if is_foreign(kind, self._root):
            return partial(self._foreign, public_value_of(kind))
        return super()._rule_for(kind, value)

    def _foreign(self, public: PublicValue, value: Any) -> list[Any]:
        parts = [*public.parts(value)]
        if public.container is not None:
            if isinstance(value, dict):
                parts += value.items()
            else:
                parts += value
        self._temporary.append(parts)
        return self._reference(value) or [type(value).__name__, *map(self._encode, parts)]

    def _record(self, value: Any) -> list[Any]:
        return self._reference(value) or [type(value).__name__, *map(self._encode, _declared(value).values())]

    def _function(self, value: Any) -> list[Any]:
        return [value.__qualname__]


def _declared(record: Any) -> dict[str, Any]:
    """Returns the fields of an object, except those with ``compare=False``; if it has none, all attributes."""
    attributes = attributes_of(record)
    names = fields_of(type(record)) or attributes
    ignored = set(info_of(type(record)).uncompared)
    if isinstance(record, Base):
        ignored.add("log")
    return {name: attributes.get(name) for name in names if name not in ignored}
