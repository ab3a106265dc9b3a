"""Recognizes a write to a file that ``configure`` has attached. No snapshot or backup would have it."""

import sqlite3

from pyraft_lite.sqlite.db.connection import ROW_CHANGES, SCHEMA_CHANGES, Handle


class AttachedFiles:
    """Those of one connection. ``temp`` and databases in memory do not count."""

    def __init__(self, handle: Handle) -> None:
        self._names = {name.lower() for _, name, file in handle.sql("PRAGMA database_list")[1:] if file}
        self._shadow_tables: list[tuple[str, str]] = []
        if self._names:  # R*Tree prepares its writes to them even for a read.
            self._shadow_tables = handle.sql("SELECT schema, name FROM pragma_table_list WHERE type = 'shadow'")

    def objection(self, action: int, first: str, second: str, database: str) -> str:
        """Returns why an action that SQLite's authorizer reports is forbidden, or ""."""
        if action == sqlite3.SQLITE_ALTER_TABLE:
            database = first
        if database.lower() not in self._names:
            return ""
        if first.startswith("sqlite_") or (database, first) in self._shadow_tables:  # ANALYZE covers all databases.
            return ""
        sets_version = action == sqlite3.SQLITE_PRAGMA and first.lower() == "user_version" and second
        if sets_version or action in ROW_CHANGES or action in SCHEMA_CHANGES:
            return f"the attached file {database} is in no snapshot or backup: write only to the main database"
        return ""
