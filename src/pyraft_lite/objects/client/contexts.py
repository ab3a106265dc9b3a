"""The timeout and the idempotency key of the calls in a block."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from pyraft_lite.objects.messages import digest_of_key
from pyraft_lite.objects.methods import Method

CALL_TIMEOUT: ContextVar[float | None] = ContextVar("call_timeout", default=None)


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

    A task inherits the block in which it was created. After that block, only the command that had its key keeps it.
    """
    if not method.is_command or (block := IDEMPOTENCY_KEY.get()) is None:
        return None
    block.first = block.first or method
    return Key(block.digest, method.fingerprint(arguments)) if block.is_open or method is block.first else None


@contextmanager
def call_timeout(seconds: float) -> Iterator[None]:
    """Replaces the timeout of the calls of replicated objects that begin in this context."""
    previous = CALL_TIMEOUT.set(seconds)
    try:
        yield
    finally:
        CALL_TIMEOUT.reset(previous)


@contextmanager
def idempotency_key(key: str | int | UUID | None) -> Iterator[None]:
    """Runs the command in this context at most once, even if a different process calls it again with the same key.

    For 24 hours, a repeated call gets the first result or exception. A different command, or different arguments, raise
    :class:`~pyraft_lite.IdempotencyKeyError`. Queries and ``Locks.hold`` ignore the key.

    Args:
        key: Names one call in the whole cluster, such as ``f"charge {order_id}"``. None: no key.
    """
    if not isinstance(key, str | int | UUID | None):
        raise TypeError(f"invalid idempotency key {key!r:.100}: want a string, an integer, a UUID or None")
    if key == "":
        raise ValueError("an idempotency key must not be empty: pass None for no key")
    block = None if key is None else _Block(digest_of_key(str(key)))
    previous = IDEMPOTENCY_KEY.set(block)
    try:
        yield
    finally:
        if block is not None:
            block.is_open = False
        IDEMPOTENCY_KEY.reset(previous)
