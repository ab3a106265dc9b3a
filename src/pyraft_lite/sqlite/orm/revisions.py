"""Reads and runs an application's Alembic revisions. Never runs its ``env.py``, which opens a different database."""

import sqlite3
import threading
import warnings
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from sqlalchemy import event

from pyraft_lite.sqlite.db.statements import quote
from pyraft_lite.sqlite.orm.connection import OrmConnection
from pyraft_lite.sqlite.orm.rebuilds import RebuildCheck

try:
    from alembic.config import Config
    from alembic.runtime.environment import EnvironmentContext
    from alembic.runtime.migration import MigrationStep
    from alembic.script import Script, ScriptDirectory
    from alembic.script.revision import RevisionError
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("OrmFSM.revisions needs Alembic: install pyraft-lite[orm]", name=error.name) from error

_running = threading.Lock()
"""Alembic keeps its context in global variables, and a process may have several nodes."""


class Revisions:
    """Loads all scripts at once, so that a faulty one prevents the start, and the next deploy cannot change them.

    Args:
        options: Further arguments for Alembic's ``context.configure``.
    """

    def __init__(self, directory: Path, options: Mapping[str, Any]) -> None:
        is_recursive = bool(options.get("recursive_version_locations"))
        if not any(directory.glob("versions/**/*.py" if is_recursive else "versions/*.py")):
            raise ValueError(f"revisions is {str(directory)!r}: want Alembic's directory, with scripts in versions/")
        self._scripts = ScriptDirectory(str(directory), recursive_version_locations=is_recursive)
        self._known = {each.revision for each in self._scripts.walk_revisions()}
        self._options = options

    def read_stored(self, db: sqlite3.Connection) -> tuple[str, ...]:
        """Returns the current revision of each branch."""
        db.row_factory, db.text_factory = None, str
        table = self._options.get("version_table", "alembic_version")
        if not db.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", (table,)).fetchall():
            return ()
        return tuple(str(each) for (each,) in db.execute(f"SELECT version_num FROM {quote(table)}"))

    def unknown(self, stored: Sequence[str]) -> list[str]:
        """Returns the stored revisions that the program lacks, as it does during a deploy and after its rollback."""
        if unknown := set(stored) - self._known:
            return sorted(unknown)
        try:
            self._scripts_after(stored)
        except RevisionError:  # A stamp by hand has left revisions that contradict each other.
            return sorted(stored)
        return []

    def pending(self, stored: Sequence[str]) -> list[Script]:
        """Returns the scripts to run, in order. There are none after an unknown revision."""
        return [] if self.unknown(stored) else self._scripts_after(stored)

    def _scripts_after(self, stored: Sequence[str]) -> list[Script]:
        return list(self._scripts.iterate_revisions("heads", tuple(stored), implicit_base=True))[::-1]

    def upgrade(self, db: sqlite3.Connection) -> None:
        """Runs the pending scripts, as the function of a transaction with ``schema=True``."""
        assert isinstance(db, OrmConnection)
        stored = self.read_stored(db)
        if unknown := self.unknown(stored):
            warnings.warn(f"no revisions run, since the stored revision {', '.join(unknown)} is unknown", stacklevel=1)
        scripts = self.pending(stored)
        if not scripts:
            return
        check = RebuildCheck(db)

        def steps(*_: object) -> Iterator[MigrationStep]:
            for script in scripts:
                yield MigrationStep.upgrade_from_script(self._scripts.revision_map, script)
                check.after_revision()

        environment = EnvironmentContext(Config(), self._scripts, fn=steps)
        with _running, environment, db.engine.connect() as connection:
            event.listen(connection, "before_cursor_execute", check.before_statement, named=True)
            environment.configure(connection, **self._options)
            with environment.begin_transaction():
                environment.run_migrations()
            connection.commit()
        check.require_no_loss()
