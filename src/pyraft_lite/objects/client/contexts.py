"""The timeout and the idempotency key of the calls in a block."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from pyraft_lite.objects.errors import IdempotencyKeyError
from pyraft_lite.objects.keywords import Duration, to_seconds
from pyraft_lite.objects.messages import digest_of_key
from pyraft_lite.objects.methods import Method

CALL_TIMEOUT: ContextVar[float | None] = ContextVar("call_timeout", default=None)

LARGE_ARGUMENTS = 32 * 1024
"""Bytes from which the time to encode a call counts as a stall."""


class _Stalls(threading.local):
    seconds = 0.0


STALLS = _Stalls()
"""How long this thread has encoded large calls. Its event loop sends and receives nothing meanwhile, so that time does
not count against the timeouts of its other calls (G20)."""


class Deadline:
    """When a call fails.

    Attributes:
        at: That time, by the clock of the running event loop.
    """

    __slots__ = "_stalls", "at"

    def __init__(self, seconds: float) -> None:
        self.at = asyncio.get_running_loop().time() + seconds
        self._stalls = STALLS.seconds

    @property
    def left(self) -> float:
        return self.at - asyncio.get_running_loop().time()

    def extend(self) -> bool:
        """Adds the stalls since the last time, and returns whether that leaves the call time for another attempt."""
        stalls = STALLS.seconds
        added = stalls - self._stalls
        self._stalls = stalls
        self.at += added
        return added > 0 and self.left > 0


class Key(NamedTuple):
    """The idempotency key of a call, as in :class:`~pyraft_lite.objects.messages.KeyedCommand`."""

    digest: bytes
    fingerprint: int


@dataclass
class _Block:
    digest: bytes
    is_open: bool = True
    first: Method | None = None


IDEMPOTENCY_KEY: ContextVar[_Block | None] = ContextVar("idempotency_key", default=None)


def key_for(method: Method, arguments: bytes) -> Key | None:
    """Returns the key of a call that starts now.

    A task inherits the block in which it was created, and may make the key's first call after that block. Its later
    calls of other commands have no key.

    Raises:
        IdempotencyKeyError: The block has ended, and this command has been called with its key.
    """
    if not method.is_command:
        return None
    block = IDEMPOTENCY_KEY.get()
    if block is None:
        return None
    if block.first is None:
        block.first = method
    elif not block.is_open:
        if method is not block.first:
            return None
        raise IdempotencyKeyError(
            f"{method.name} was not sent, since this task has inherited a used idempotency key from a block that has "
            "ended: for a retry, open a block with the same key; for a new call, use `with idempotency_key(None):`"
        )
    return Key(block.digest, method.fingerprint(arguments))


@contextmanager
def call_timeout(seconds: Duration) -> Iterator[None]:
    """Overrides the connection's timeout for calls that start inside the ``with`` block.

    Example::

        with call_timeout(60):
            theatre.book(12, "Ada")

    Args:
        seconds: The timeout for each call, including its retries. 0 selects the connection's timeout.
    """
    previous = CALL_TIMEOUT.set(to_seconds(seconds))
    try:
        yield
    finally:
        CALL_TIMEOUT.reset(previous)


@contextmanager
def idempotency_key(key: str | int | UUID | None) -> Iterator[None]:
    """Runs the command in the ``with`` block at most once, even if a different process retries it with the same key.

    The nodes remember a key for 24 hours. During that time, a retry gets the result or exception of the first call.
    Using the key for a different command or different arguments raises :class:`~pyraft_lite.IdempotencyKeyError`.
    Queries and ``Locks.hold`` ignore the key.

    Example::

        with idempotency_key(f"charge {order_id}"):
            accounts.charge(customer, amount)

    Args:
        key: Identifies one call across the whole cluster. None means no key, even inside a block that has one.

    Raises:
        TypeError: The key is not a string, an integer, a UUID or None.
        ValueError: The key is an empty string.

    Notes:
        A retry needs arguments with the same values and classes. The order of a ``dict`` or ``set`` is ignored, as are
        new parameters and fields with constant defaults.

        A task that is created inside the block inherits the key, and can make its first call after the block. Once
        the block has ended, a second call of that command raises ``IdempotencyKeyError``, and other commands have no
        key.

        A synchronous FastAPI dependency has its own context. A block there has no effect, and raises ``ValueError``
        when it exits.
    """
    if not isinstance(key, str | int | UUID | None):
        raise TypeError(f"invalid idempotency key {key!r:.100}: want a string, an integer, a UUID or None")
    if key == "":
        raise ValueError("an idempotency key must not be empty: pass None for no key")
    block = None
    if key is not None:
        block = _Block(digest_of_key(str(key)))
    previous = IDEMPOTENCY_KEY.set(block)
    try:
        yield
    finally:
        if block is not None:
            block.is_open = False
        try:
            IDEMPOTENCY_KEY.reset(previous)
        except ValueError:
            cause = "its block ran in different contexts, as in a FastAPI dependency that is not `async def`"
            raise ValueError(f"the idempotency key may have had no effect: {cause}; put it around the call") from None
