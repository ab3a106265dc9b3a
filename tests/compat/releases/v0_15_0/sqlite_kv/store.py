"""The state machine: keys and values in SQLite. To build a different service, change this file and keep database.py."""

import re

from google.protobuf.message import DecodeError

from database import Database
from kv_pb2 import Command, IncrementRequest, Item, PutRequest, Result
from pyraft_lite import Entry

SECOND = 10**9
"""Times are nanoseconds since the Unix epoch, like ``Entry.appended_at``."""

REQUEST_ID_TTL = 3600 * SECOND
"""Must be much longer than any client retries, and the same on all nodes."""


class Store(Database):
    deduplicates = True  # The upgrade step of 0.23.0. The recorded program lacked this line.

    schema = """
        CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, expires_at INTEGER, value BLOB);
        CREATE INDEX IF NOT EXISTS items_by_expiry ON items (expires_at, key) WHERE expires_at IS NOT NULL;
        CREATE TABLE IF NOT EXISTS requests (id BLOB PRIMARY KEY, time INTEGER, result BLOB);
        CREATE INDEX IF NOT EXISTS requests_by_time ON requests (time);
    """

    def get(self, key: str) -> Item:
        rows = self.query("SELECT value FROM items WHERE key = ?", key)
        return Item(found=True, value=rows[0][0]) if rows else Item()

    def has_expired_keys(self, now: int) -> bool:
        return bool(self.query("SELECT 1 FROM items WHERE expires_at <= ? LIMIT 1", now))

    def apply_entry(self, entry: Entry) -> Result:
        """Executes a command, or returns the stored result if its request id is known."""
        request_id, now = entry.extensions, entry.appended_at
        if not request_id:
            return self._execute(entry.data, now)
        self.db.execute("DELETE FROM requests WHERE time < ?", (now - REQUEST_ID_TTL,))
        if row := self.db.execute("SELECT result FROM requests WHERE id = ?", (request_id,)).fetchone():
            return Result.FromString(row[0])
        result = self._execute(entry.data, now)
        self.db.execute("INSERT INTO requests VALUES (?, ?, ?)", (request_id, now, result.SerializeToString()))
        return result

    def _execute(self, data: bytes, now: int) -> Result:
        """Returns bad input as an error, since an exception would stop every node."""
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
            case None if not data:
                return Result(error="empty command: want put, delete, increment or expire")
            case _:  # Newer nodes execute it, so this one must stop instead of diverging.
                raise NotImplementedError("the log has a command that this version lacks: upgrade this node")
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
