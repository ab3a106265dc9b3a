"""Operations in flight. The core receives them as tokens, and returns each token with the outcome.

Operations beyond a limit are refused at once, so that no queue grows. An operation counts until the core returns it,
even if the caller gave up: its entry is still queued.
"""

import asyncio
import sys
from collections.abc import Callable
from typing import Any

from pyraft_lite.core.errors import OverloadedError

MAX_QUEUED = 64
"""How many membership changes may be in flight; the same for leadership transfers and for snapshots."""


def resolve_future(future: asyncio.Future[Any], outcome: object) -> None:
    """Sets the result or exception of ``future``, unless it is done or cancelled."""
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)


def call_back(callback: Callable[..., object], *values: object) -> None:
    """Calls a function of the application. Logs its error, which must not stop the node."""
    try:
        callback(*values)
    except Exception as error:
        context = {"message": f"{callback!r} failed", "exception": error}
        asyncio.get_running_loop().call_exception_handler(context)


class OperationLimit:
    """Limits how many operations of one kind are in flight. As a context manager it counts one operation.

    Args:
        what: The kind of operation, in the plural, for error messages.
        most: The most operations in flight.
        most_bytes: No operation begins while those in flight have this many bytes. So a single operation may be
            larger.

    Attributes:
        most: The limit of operations.
        count, bytes: The operations in flight.
        refused: How many operations were refused.
    """

    __slots__ = ("_most_bytes", "_too_large", "_too_many", "bytes", "count", "most", "refused", "what")

    def __init__(self, what: str, most: int, most_bytes: int = sys.maxsize) -> None:
        self.what = what
        self.most = most
        self._most_bytes = most_bytes
        # Formatted once, because an overloaded node refuses many operations.
        self._too_many = f"overloaded: the limit of {most} {what} in flight is reached"
        self._too_large = f"overloaded: the limit of {most_bytes} bytes of {what} in flight is reached"
        self.count = 0
        self.bytes = 0
        self.refused = 0

    def enter(self, size: int = 0, count: int = 1) -> None:
        """Counts ``count`` operations that have ``size`` bytes in total.

        Raises:
            OverloadedError: the limit is reached; nothing was counted.
        """
        if self.count >= self.most or self.bytes >= self._most_bytes:
            self.refused += 1
            raise OverloadedError(self._too_many if self.count >= self.most else self._too_large)
        self.count += count
        self.bytes += size

    def leave(self, size: int = 0, count: int = 1) -> None:
        """Stops counting operations that :meth:`enter` has counted."""
        self.count -= count
        self.bytes -= size

    def __enter__(self) -> None:
        self.enter()

    def __exit__(self, *_: object) -> None:
        self.leave()


class OperationToken:
    """One operation, or a batch of commands that the core returns one by one.

    Args:
        limit: Counts ``count`` operations, and their ``size`` in bytes.
        on_done: Called ``count`` times, with a result or RaftError each.
        waits_for_apply: The operation is a read, which ends when the state machine has applied its index.

    Raises:
        OverloadedError: ``limit`` is reached.
    """

    __slots__ = ("_count", "_limit", "_on_done", "_pending", "_size", "waits_for_apply")

    def __init__(
        self,
        limit: OperationLimit,
        on_done: Callable[[Any], None],
        size: int = 0,
        count: int = 1,
        *,
        waits_for_apply: bool = False,
    ) -> None:
        limit.enter(size, count)
        self._limit = limit
        self._on_done = on_done
        self._size = size
        self._count = self._pending = count
        self.waits_for_apply = waits_for_apply

    def finish(self, outcome: object) -> None:
        self._pending -= 1
        if not self._pending:
            self._limit.leave(self._size, self._count)
        call_back(self._on_done, outcome)
