"""Detects the triggers and expression indexes that revisions lose when they rebuild a table or a view.

Alembic's batch mode copies a table, and drops the original. It does not copy these objects, so later writes would skip
their audit rows or unique constraints without an error.
"""

import sqlite3

from pyraft_lite.sqlite.db.statements import tokens

_AT_RISK = """
    SELECT type, name, tbl_name FROM sqlite_schema AS object
    WHERE type = 'trigger' OR type = 'index' AND EXISTS (SELECT 1 FROM pragma_index_xinfo(object.name) WHERE cid = -2)
"""
"""The column number -2 stands for an expression."""


class RebuildCheck:
    """Watches the statements of one upgrade, which may consist of several revisions."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._expected: dict[tuple[str, str], set[str]] = {}  # The names of each object's table, by its type and name.

    def before_statement(self, statement: str, **_: object) -> None:
        """Notes the objects that exist before a table changes, and forgets those that are dropped by name."""
        match [word for word in tokens(statement) if word != ";"]:
            case ["alter", "table", *_, old, "rename", "to", new]:
                self._note_objects()
                for tables in self._expected.values():
                    if old in tables:
                        tables.add(new)  # A rebuild may also rename the original, and then create its successor.
            case ["drop", "table" | "view", *_]:
                self._note_objects()
            case ["drop", "trigger" | "index" as kind, *_, name]:
                self._expected.pop((kind, name), None)

    def after_revision(self) -> None:
        """Forgets the objects of dropped tables. A later table with the same name is a different one."""
        existing = {name for kind, name in self._read_schema() if kind in ("table", "view")}
        self._expected = {each: tables & existing for each, tables in self._expected.items() if tables & existing}

    def require_no_loss(self) -> None:
        """Raises ValueError if an object is missing after the last revision, although its table still exists."""
        schema = self._read_schema()
        lost = [each for each in self._expected if each not in schema]
        if lost:
            names = ", ".join(f"the {kind} {name}" for kind, name in lost)
            step = "create each again after the rebuild, or confirm its loss with DROP TRIGGER or DROP INDEX IF EXISTS"
            raise ValueError(f"rebuilding a table or view has dropped {names}: {step}")

    def _note_objects(self) -> None:
        for kind, name, table in self._db.execute(_AT_RISK).fetchall():
            self._expected.setdefault((kind, name.lower()), set()).add(table.lower())

    def _read_schema(self) -> set[tuple[str, str]]:
        return {(kind, name.lower()) for kind, name in self._db.execute("SELECT type, name FROM sqlite_schema")}
