"""The state machine: keys and values in SQLite."""

import re
import sqlite3

from google.protobuf.message import DecodeError

from kv_pb2 import Command, IncrementRequest, PutRequest, Result
from pyraft_lite import Entry
from pyraft_lite.sqlite import SqliteFSM

SECOND = 10**9
"""Times are nanoseconds since the Unix epoch, like ``Entry.appended_at``."""


class Store(SqliteFSM):
    migrations = (
        """
        CREATE TABLE items (key TEXT PRIMARY KEY, expires_at INTEGER, value BLOB);
        CREATE INDEX items_by_expiry ON items (expires_at, key) WHERE expires_at IS NOT NULL;
        """,
    )

    def execute(self, db: sqlite3.Connection, entry: Entry) -> bytes:
        self.db = db  # For the methods below. It works only during this call.
        return self._execute(entry.data, entry.appended_at).SerializeToString()

    def _execute(self, data: bytes, now: int) -> Result:
        try:
            command = Command.FromString(data)
        except DecodeError:
            return Result(error="malformed command: want a kv.v1.Command")
        match command.WhichOneof("kind"):
            case "put":
                self._put(command.put, now)
            case "delete":
                self.db.execute("DELETE FROM items WHERE key = ?", (command.delete.key,))
            case "increment":
                return self._increment(command.increment)
            case "expire":
                self._expire(now)
            # A new kind needs a migration, even an empty one, and a gate: case "append" if self.version >= 2.
            # The migration stops an older version, which would otherwise skip the command here after a rollback.
            case _:
                return Result(error="empty or unknown command: want put, delete, increment or expire")
        return Result()

    def _put(self, request: PutRequest, now: int) -> None:
        expires_at = now + request.ttl_seconds * SECOND if request.ttl_seconds else None
        self.db.execute(
            "INSERT INTO items (key, expires_at, value) VALUES (?, ?, ?) "
            "ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at, value = excluded.value",
            (request.key, expires_at, request.value),
        )

    def _increment(self, request: IncrementRequest) -> Result:
        row = self.db.execute("SELECT value FROM items WHERE key = ?", (request.key,)).fetchone()
        current = row[0] if row else b"0"
        if not re.fullmatch(rb"-?[0-9]{1,19}", current):
            return Result(error="the value is not a decimal integer of at most 19 digits")
        total = int(current) + request.amount
        if not -(2**63) <= total < 2**63:
            return Result(error=f"the sum {total} does not fit into an int64")
        self.db.execute(
            "INSERT INTO items (key, value) VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            (request.key, b"%d" % total),
        )
        return Result(value=total)

    def _expire(self, now: int) -> None:
        # LIMIT keeps the command short, and ORDER BY makes all nodes choose the same keys.
        expired = "SELECT key FROM items WHERE expires_at <= ? ORDER BY expires_at, key LIMIT 1000"
        self.db.execute(f"DELETE FROM items WHERE key IN ({expired})", (now,))
