"""Runs a node of examples/sqlite_kv that kills itself in a restore: ``dying_restore.py FRACTION SERVER FLAGS...``.

It dies once that fraction of the pages has reached the live database. At 1, SQLite has committed them.
"""

import runpy
import signal
import sqlite3
import sys
from functools import partial
from pathlib import Path


class DyingConnection(sqlite3.Connection):
    def backup(self, target):
        ((_, _, file),) = target.execute("PRAGMA database_list")
        is_restore = Path(file).parent.name == "disk-fsm"

        def progress(_status, remaining, total):
            if is_restore and total - remaining >= float(fraction) * total:
                signal.raise_signal(signal.SIGKILL)

        super().backup(target, pages=16, progress=progress)


if __name__ == "__main__":
    _, fraction, *sys.argv = sys.argv
    sqlite3.connect = partial(sqlite3.connect, factory=DyingConnection)
    sys.path[0] = str(Path(sys.argv[0]).parent)
    runpy.run_path(sys.argv[0], run_name="__main__")
