"""A replicated object without nodes, for unit tests."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from os import PathLike
from typing import Any, Self

import msgspec

from pyraft_lite.core.entry import NANOSECONDS, Entry, EntryType
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.client.contexts import IDEMPOTENCY_KEY
from pyraft_lite.objects.messages import KeyedCommand, decode_response
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.server.inspection import Inspector
from pyraft_lite.objects.server.machine import ObjectMachine, limit_response, log_error


class MemoryClient:
    """Runs calls on an object in this process, with arguments and results encoded as between nodes.

    Args:
        clock: Returns the time of a command, in seconds since 1970.
    """

    nodes = "memory"

    def __init__(
        self, kind: type[Base], clock: Callable[[], float], restore: str | PathLike[str] | None = None
    ) -> None:
        self._kind = kind
        self._clock = clock
        self._machine = ObjectMachine(kind)
        self._machine.runner.inspector = Inspector(is_test=True)
        self._machine.runner.is_proposer = lambda term: True
        self._index = 0
        self._changed = asyncio.Event()
        self._is_closed = False

    @property
    def state(self) -> Base:
        return self._machine.state

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_closed = True
        self._changed.set()
        self._machine.codec.encode(self._machine.state)  # Fails if a node could not store the object.

    async def ready(self, timeout: float) -> None: ...

    async def watch(self, method: Method, arguments: bytes, *, is_current: bool = False) -> AsyncGenerator[Any, None]:
        encoded, last = self._checked(method, arguments), b""
        if is_current:
            self._run_timed(self._clock())
        while not self._is_closed:
            self._changed.clear()
            response = limit_response(self._machine.query(method, encoded), "query")
            if response != last:
                last = response
                yield method.result_of(self._kind, decode_response(response))
            else:
                await self._changed.wait()
        raise RuntimeError(f"the connection to {self._kind.__name__} is closed: call it within its context")

    async def call(self, method: Method, arguments: bytes, key: bytes = b"") -> Any:
        encoded = self._checked(method, arguments)
        time = self._clock()
        self._run_timed(time)
        if method.is_command:
            self._index += 1
            keyed = KeyedCommand(0, 0, 0, method.name, encoded, key=key or IDEMPOTENCY_KEY.get())
            keyed = method.with_fingerprint(keyed) if keyed.key else keyed
            response = self._machine.run_keyed(keyed, self._index, time)
            self._changed.set()
        else:
            response = self._machine.query(method, encoded)
        response = limit_response(response, "command" if method.is_command else "query")
        return method.result_of(self._kind, decode_response(response))

    def _run_timed(self, time: float) -> None:
        for command in self._machine.due(time):
            self._index += 1
            timed = msgspec.msgpack.encode(command)
            entry = Entry(self._index, 1, EntryType.COMMAND, timed, appended_at=int(time * NANOSECONDS))
            log_error(command, self._machine.apply(entry))
            self._changed.set()

    def _checked(self, method: Method, arguments: bytes) -> msgspec.Raw:
        """Runs the checks of a client and of a leader."""
        method.check_size(arguments)
        self._machine.check(method.name, msgspec.Raw(arguments), is_command=method.is_command)
        return msgspec.Raw(arguments)
