"""The base of all replicated classes, as nodes see them."""

from datetime import UTC, datetime
from hashlib import sha256
from random import Random
from uuid import UUID

NO_CALLS, QUERIES, ALL_CALLS = range(3)
"""Which of its own methods the code that runs on the state may call. Snapshots may have these numbers."""


class Log:
    """The place of a command in the log; in a query, the latest place. All nodes see the same values.

    Attributes:
        index: The number of the command; later commands have higher ones.
        time: When the leader received the command, in seconds since 1970. It never goes back.
    """

    _may_call = NO_CALLS
    _uuids = 0  # A default of the class, since snapshots may have objects without it.

    def __init__(self, index: int = 0, time: float = 0.0) -> None:
        self.index = index
        self.time = time
        self._random: Random | None = None

    def random(self) -> float:
        """Returns a random number from 0 to 1. Do not use it for secrets, since everyone can predict it."""
        if self._random is None:
            self._random = Random(self.index)
        return self._random.random()

    def uuid(self) -> UUID:
        """Returns a new UUID of version 4. Do not use it for secrets, since everyone can predict it."""
        self._uuids += 1
        seed = f"{self.index} {self.time:.6f} {self._uuids}"  # Never change it: nodes replay old commands.
        return UUID(bytes=sha256(seed.encode()).digest()[:16], version=4)

    @property
    def now(self) -> datetime:
        """:attr:`time` as an aware ``datetime`` in UTC."""
        return datetime.fromtimestamp(self.time, UTC)


class Base:
    """The base of :class:`~pyraft_lite.Replicated`.

    Attributes:
        log: The command that runs.
    """

    log: Log = Log()
