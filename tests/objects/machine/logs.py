"""Applies commands to a state machine without a node, and takes its snapshots."""

import io
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import msgspec

from pyraft_lite import Replicated, command, query
from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import Command, Response, decode_response


@dataclass
class Account(Replicated):
    balance: int = 0
    draws: list[float] = field(default_factory=list)

    @command
    def deposit(self, amount: int, *, twice: bool = False) -> int:
        if amount < 0:
            raise ValueError("negative", amount)
        self.balance += amount * (1 + twice)
        return self.balance

    @command
    def draw(self) -> tuple[int, float, float]:
        self.draws.append(self.log.random())
        return self.log.index, self.log.time, self.log.random()

    @command
    def keep(self, anything: Any) -> None:
        pass

    @query
    def read(self) -> int:
        return self.balance


class Log:
    """Applies commands of one session to a machine."""

    def __init__(self, machine: ObjectMachine) -> None:
        self.machine = machine
        self.time = 1000.0
        self._indexes: Iterator[int] = count(1)
        self._last_session = 0
        self.session = self.open()

    def open(self) -> int:
        self._last_session += 1
        assert not self.apply(Command(self._last_session)).error
        return self._last_session

    def apply(self, command: Command) -> Response:
        return self.apply_data(msgspec.msgpack.encode(command))

    def apply_data(self, data: bytes) -> Response:
        entry = Entry(next(self._indexes), 1, EntryType.COMMAND, data, appended_at=int(self.time * NANOSECONDS))
        return decode_response(self.machine.apply(entry))

    def call(self, number: int, name: str, *args: object, confirmed: int = 0, **kwargs: object) -> Any:
        """Returns the result of a command, or the exception as a tuple."""
        method = self.machine.methods[name]
        arguments = msgspec.Raw(method.encode_arguments(args, kwargs))
        response = self.apply(Command(self.session, number, confirmed, name, arguments))
        return (response.error, *response.details) if response.error else method.decode_result(response)


def snapshot_of(machine: ObjectMachine) -> io.BytesIO:
    sink = io.BytesIO()
    machine.snapshot().persist(sink)
    return io.BytesIO(sink.getvalue())
