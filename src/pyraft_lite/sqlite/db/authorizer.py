"""The statements that an application may run. All others depend on, or change, the state of one connection."""

import sqlite3

RESERVED = "_raft_"
"""The prefix of the library's tables and savepoints."""

_SCHEMA_PRAGMAS = {
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "quick_check",  # ALTER TABLE runs it for a new column with a constraint.
    "table_info",
    "table_xinfo",
    "user_version",
}

_MODULE_PRAGMAS = {"data_version", "page_size"}
"""FTS5 and R*Tree read these, always with the name of the database."""

_LOCAL_TABLES = {"dbstat", "sqlite_dbpage", "sqlite_stmt"}

_MAINTENANCE = {sqlite3.SQLITE_ANALYZE, sqlite3.SQLITE_REINDEX}


def objection(action: int, first: str, second: str, database: str, *, is_writer: bool) -> str:
    """Returns why an action that SQLite's authorizer reports is forbidden, and the alternative; "" if it is allowed."""
    if action == sqlite3.SQLITE_TRANSACTION:
        return f"{first} is not allowed: each command and each read is a transaction already; use a SAVEPOINT"
    if action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_DETACH):
        return "ATTACH is not allowed: keep all tables in the replicated database"
    if action == sqlite3.SQLITE_PRAGMA:
        return _pragma_objection(first.lower(), bool(second), database, is_writer=is_writer)
    if action == sqlite3.SQLITE_INSERT and database == "temp":  # Creating anything there inserts into its schema.
        return "a temporary table, view or trigger would not survive a restart: create an ordinary one, and drop it"
    if not is_writer or action in _MAINTENANCE:
        return ""
    if first.lower() in _LOCAL_TABLES:
        return f"{first} differs between nodes: read it with query, and pass the value in the command"
    for name in (first, second):
        if name.lower().startswith(RESERVED):
            return f"{name} belongs to the library: choose a name that does not start with {RESERVED}"
    return ""


def _pragma_objection(name: str, has_value: bool, database: str, *, is_writer: bool) -> str:
    if name in _SCHEMA_PRAGMAS:
        return ""
    if not has_value and (not is_writer or (name in _MODULE_PRAGMAS and database)):
        return ""
    if name == "foreign_keys":
        return "PRAGMA foreign_keys is not allowed here: they are always on, so rebuild a table in a migration"
    if name == "defer_foreign_keys":
        return "PRAGMA defer_foreign_keys is not allowed: declare the key DEFERRABLE INITIALLY DEFERRED"
    if name == "legacy_alter_table":
        return "PRAGMA legacy_alter_table is not allowed: drop and recreate the views and triggers that use the table"
    return f"PRAGMA {name} depends on or changes one node's connection: set pragmas in configure"
