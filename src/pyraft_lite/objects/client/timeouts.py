"""The timeout of the calls in a block."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

CALL_TIMEOUT: ContextVar[float | None] = ContextVar("call_timeout", default=None)


@contextmanager
def call_timeout(seconds: float) -> Iterator[None]:
    """Replaces the timeout of the calls of replicated objects that begin in this context."""
    previous = CALL_TIMEOUT.set(seconds)
    try:
        yield
    finally:
        CALL_TIMEOUT.reset(previous)
