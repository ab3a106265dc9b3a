"""Runs a node of examples/sqlite_kv that kills itself in a restore: ``dying_restore.py STEP SERVER FLAGS...``.

At the step "check", it has received the snapshot. At "rename", only the new file exists. At "open", that is in place.
"""

import runpy
import signal
import sys
from pathlib import Path

from pyraft_lite.sqlite.db import database
from pyraft_lite.sqlite.machine import preparation


def die(*_):
    signal.raise_signal(signal.SIGKILL)


def receive(*arguments, receive=preparation.receive):
    reader = database.Handle(arguments[0].parent / "state.db", lambda db: None, is_writer=False)
    reader.sql("SELECT * FROM items LIMIT 1")  # Keeps the WAL, as a running read would.
    kept.append(reader)
    setattr(*STEPS[step], die)
    return receive(*arguments)


STEPS = {"check": (preparation, "check_integrity"), "rename": (database, "rename"), "open": (database, "OpenFile")}

if __name__ == "__main__":
    _, step, *sys.argv = sys.argv
    kept = []
    preparation.receive = receive
    sys.path[0] = str(Path(sys.argv[0]).parent)
    runpy.run_path(sys.argv[0], run_name="__main__")
