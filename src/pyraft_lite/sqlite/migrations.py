"""The log entry of a migration, and how it runs."""

import hashlib
import json
import logging
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from pyraft_lite.core.errors import IncompatibleError
from pyraft_lite.sqlite.connection import Session
from pyraft_lite.sqlite.errors import Failure
from pyraft_lite.sqlite.statements import split, tokens

EXTENSIONS = b"\x00pyraft-lite migration 1"
"""Marks a command as a migration. The extensions of other commands are their request ids."""

_IMPLIED = ["begin"], ["commit"], ["end"], ["pragma", "foreign_keys"], ["pragma", "defer_foreign_keys"]
"""The starts of statements in SQLite's own recipe for a table rebuild, whose effect a migration has anyway."""

_LACKS = (
    "no such function",
    "no such collation",
    "no such module",
    "unknown function",
    "unknown table option",
    ": syntax error",
)
"""Parts of the errors that depend on ``configure`` or on the version of SQLite, and not on the data."""

logger = logging.getLogger("node")


class Migration(msgspec.Struct):
    """The data of such an entry, as JSON. The first migration has the number 1."""

    number: int
    sql: str

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def decode(data: bytes) -> Migration:
    """Returns the migration in an entry's data. Raises msgspec.DecodeError or ValueError if there is none."""
    return msgspec.json.decode(data, type=Migration)


def statements_of(script: str) -> list[str]:
    """Returns the statements of a migration that need to run."""
    return [each for each in split(script) if not _is_implied(each)]


def run(session: Session, script: str) -> None:
    """Runs a migration in the caller's transaction, for which foreign keys must be off. Checks them afterwards."""
    statements = statements_of(script)
    if not statements:
        return
    session.call(_run_statements, statements)
    check_foreign_keys(session)


def check_foreign_keys(session: Session) -> None:
    """Raises IntegrityError if any row violates a foreign key."""
    for table, _, parent, _ in session.sql("SELECT * FROM pragma_foreign_key_check LIMIT 1"):
        problem = f"rows of {table} lack their parent in {parent}"
        raise sqlite3.IntegrityError(f"{problem}: delete or repair them in the migration, where ON DELETE does not act")


def lacks_feature(error: BaseException) -> bool:
    """Returns whether a migration that has failed with this error might succeed on a different node."""
    return isinstance(error, sqlite3.OperationalError) and any(each in str(error) for each in _LACKS)


def rehearse(reader: Session, configure: Callable[[sqlite3.Connection], object], script: str) -> Failure | None:
    """Runs a migration on an empty copy of the schema, and returns its failure if it :func:`lacks_feature`.

    Such a migration must stay out of the log: it would succeed in a later replay, once the program has the feature.
    """
    sql = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY type IN ('index', 'trigger'), rowid"
    with closing(Session(Path(":memory:"), configure, is_writer=True)) as copy:
        assert copy.functions is not None
        copy.functions.time = 0
        for (definition,) in reader.sql(sql):
            with suppress(sqlite3.OperationalError):  # SQLite creates its own tables, and those of a virtual one.
                copy.sql(definition)
        for statement in statements_of(script):
            try:
                copy.call(_run_statements, [statement])
            except (sqlite3.Error, ValueError) as error:  # Other errors may be due to the missing rows.
                if lacks_feature(error):
                    return Failure.of(error)
    return None


def _run_statements(db: sqlite3.Connection, statements: Sequence[str]) -> None:
    for statement in statements:
        db.execute(statement).fetchall()


def _is_implied(statement: str) -> bool:
    words = tokens(statement)
    return words[:1] in _IMPLIED or words[:2] in _IMPLIED


def require_known(number: int, program: Sequence[str]) -> None:
    """Raises IncompatibleError unless the program has the migration with this number."""
    if number > len(program):
        raise IncompatibleError(
            f"the data has had migration {number}, but this program's migrations end at {len(program)}: "
            "run a version that has it; a migration cannot be rolled back, except by restoring an older backup"
        )


def warn_if_edited(number: int, executed: str | None, program: Sequence[str]) -> None:
    """Warns if the program has other SQL for a migration than the database has had."""
    if executed is not None and fingerprint(executed) != fingerprint(program[number - 1]):
        step = "undo the edit, and add a migration, or install the program with the script that has run"
        logger.warning("migration %d was edited: the cluster has run different SQL, and keeps it; %s", number, step)


def fingerprint(script: str) -> str:
    """Returns a hash that ignores comments and layout. Nodes compare it, so it must be the same in all releases."""
    essence = json.dumps([tokens(statement) for statement in split(script)])
    return hashlib.sha256(essence.encode()).hexdigest()[:16]
