"""The timeout and the idempotency key of the calls in a block."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from uuid import UUID

from pyraft_lite.objects.messages import digest_of_key

CALL_TIMEOUT: ContextVar[float | None] = ContextVar("call_timeout", default=None)
IDEMPOTENCY_KEY: ContextVar[bytes] = ContextVar("idempotency_key", default=b"")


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
    previous = IDEMPOTENCY_KEY.set(b"" if key is None else digest_of_key(str(key)))
    try:
        yield
    finally:
        IDEMPOTENCY_KEY.reset(previous)
