"""Warns of a function whose results fill the database.

The result for a request id stays for an hour, in a table that the application never sees. A queue that returns each
payload from a transaction therefore has large snapshots and backups even while it is empty.
"""

import logging
from math import inf

from grpc_lite import system
from pyraft_lite.program.logs import escape_control

LARGE_RESULT = 4_000
"""Only results above so many bytes count. Smaller ones are the usual price of request ids."""

LIMIT = 5_000_000
"""The bytes of large results that one function may store within a period without a warning."""

PERIOD = 3600.0
"""Seconds for which a result stays, and between two warnings about one function."""

logger = logging.getLogger("node")


class StoredResults:
    """Counts the bytes that each function has stored through this leader."""

    def __init__(self) -> None:
        self._periods: dict[str, tuple[float, int]] = {}  # The start of its current period, and the bytes since then.

    def add(self, function: str, size: int) -> None:
        """Counts a committed result that is larger than ``LARGE_RESULT``."""
        now = system.monotonic()
        began, before = self._periods.get(function, (-inf, 0))
        if now - began >= PERIOD:
            began, before = now, 0
        total = before + size
        if before <= LIMIT < total:
            began = now  # The next warning can follow only after a full period.
            logger.warning(
                "%s has added %.1f MB of large stored results within an hour: each stays in the database for an hour, "
                "for the retries of its request id; return only an id, and read the data afterwards",
                escape_control(function),
                total / 1e6,
            )
        self._periods[function] = began, total
