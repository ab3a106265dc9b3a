"""Decides when a report of corruption justifies an integrity check.

SQLite also reports corruption for some statements on an intact file, such as a ranked search in a stale full-text
index. Clients may send such a statement again and again.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from grpc_lite import system

TRUST_TIME = 3600.0
"""Seconds for which a statement causes no further check, after one has found the database intact."""

BACKOFF_PER_CHECK = 20
"""Checks are this many times their duration apart, since statements with literal values may all differ."""

MAX_PENDING = 100


class Suspicions:
    """The statements for which SQLite has reported corruption."""

    def __init__(self) -> None:
        self._pending: set[int] = set()
        self._trusted_until: dict[int, float] = {}
        self._next_check = 0.0

    def add(self, statement: str) -> None:
        """Notes a failed statement. Any thread may call it."""
        key = hash(statement)  # The text may be large.
        if system.monotonic() >= self._trusted_until.get(key, 0) and len(self._pending) < MAX_PENDING:
            self._pending.add(key)

    @property
    def need_check(self) -> bool:
        return bool(self._pending) and system.monotonic() >= self._next_check

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Surrounds a check, which must raise an exception unless the database is intact."""
        checked, started = self._pending.copy(), system.monotonic()
        try:
            yield
        finally:
            self._pending -= checked
        now = system.monotonic()
        self._next_check = now + BACKOFF_PER_CHECK * (now - started)
        unexpired = {key: until for key, until in self._trusted_until.items() if until > now}
        self._trusted_until = unexpired | dict.fromkeys(checked, now + TRUST_TIME)
