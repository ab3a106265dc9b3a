"""Idempotency keys in the replicated state. Unlike a session, a key outlives the process of its client (G17)."""

from collections import OrderedDict
from typing import NamedTuple

import msgspec

from pyraft_lite.objects.messages import KEY_REUSED, KEYS_FULL, RESPONSE_DROPPED, KeyedCommand, Response

# All nodes must decide alike, so a change of these numbers needs a new cluster version.
LIFETIME = 24 * 3600.0
"""Seconds for which a key is kept after its first use, by the clock of the log."""

MAX_BYTES = 256 * 1024 * 1024
"""Memory for all keys and their responses."""

KEY_BYTES, RESPONSE_OVERHEAD = 256, 128
"""The memory that a key takes, and that a response takes besides its content."""

EXPIRIES_PER_ENTRY = 100
"""Deleting all expired keys at once could block a node after an idle day."""

_encode = msgspec.msgpack.encode


class Use(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first use of a key: its time, and the fingerprints of its command."""

    time: float
    fingerprint: int
    json_fingerprint: int


class StoredKeys(NamedTuple):
    """The keys in a snapshot. Both dictionaries are by key, the oldest first."""

    uses: dict[bytes, Use]
    responses: dict[bytes, bytes]


class IdempotencyKeys:
    """Keeps the first response for each key. At the limit, it drops the oldest responses, and then rejects new keys."""

    def __init__(self, stored: StoredKeys | None = None) -> None:
        # Unlike a dict, an OrderedDict finds its first item quickly after many deletions.
        self._uses = OrderedDict(stored.uses if stored else {})
        self._responses = OrderedDict(stored.responses if stored else {})
        self._response_bytes = sum(len(each) + RESPONSE_OVERHEAD for each in self._responses.values())

    def __len__(self) -> int:
        return len(self._uses)

    @property
    def limit(self) -> int:
        return MAX_BYTES // KEY_BYTES

    @property
    def size(self) -> int:
        """The bytes that count against the limit."""
        return len(self) * KEY_BYTES + self._response_bytes

    @property
    def stored(self) -> StoredKeys:
        return StoredKeys(self._uses, self._responses)

    def response_to(self, command: KeyedCommand, time: float) -> bytes | None:
        """Returns the response to a command that must not run; None if it may. Changes nothing."""
        use = self._uses.get(command.key)
        if use is None:
            if len(self) < self.limit or self._has_expired(time):
                return None
            text = f"the nodes keep their limit of {len(self)} idempotency keys: retry when older keys have expired"
            return _encode(Response(error=KEYS_FULL, details=(text,)))
        if use.time + LIFETIME < time:
            return None
        if use.fingerprint == command.fingerprint or 0 != use.json_fingerprint == command.json_fingerprint:
            return self._responses.get(command.key) or _encode(Response(error=RESPONSE_DROPPED))
        text = "its idempotency key was used with a different command or different arguments: use one key per call"
        return _encode(Response(error=KEY_REUSED, details=(text,)))

    def keep(self, command: KeyedCommand, time: float, response: bytes) -> None:
        """Records that a command has run."""
        self._delete(command.key)
        self._uses[command.key] = Use(time, command.fingerprint, command.json_fingerprint)
        self._responses[command.key] = response
        self._response_bytes += len(response) + RESPONSE_OVERHEAD
        while self._responses and self.size > MAX_BYTES:
            self._drop_response(next(iter(self._responses)))

    def expire(self, time: float) -> None:
        """Deletes some of the keys whose lifetime is over."""
        remaining = EXPIRIES_PER_ENTRY
        while self._uses and remaining and self._has_expired(time):
            remaining -= 1
            self._delete(next(iter(self._uses)))

    def _has_expired(self, time: float) -> bool:
        return next(iter(self._uses.values())).time + LIFETIME < time

    def _delete(self, key: bytes) -> None:
        self._uses.pop(key, None)
        self._drop_response(key)

    def _drop_response(self, key: bytes) -> None:
        if key in self._responses:
            self._response_bytes -= len(self._responses.pop(key)) + RESPONSE_OVERHEAD
