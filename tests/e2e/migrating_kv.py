"""Runs a node of examples/sqlite_kv with a second migration, in which each node kills itself once.

A node that does not lead at that time dies in the logged migration, and a leader in its trial.
"""

import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2] / "examples/sqlite_kv"))

import server
from store import Store

REBUILD = """
    CREATE TABLE rebuilt (key TEXT PRIMARY KEY, expires_at INTEGER, value BLOB, note TEXT);
    INSERT INTO rebuilt SELECT *, NULL FROM items ORDER BY key;
    DROP TABLE items;
    SELECT die_once();
    ALTER TABLE rebuilt RENAME TO items;
"""


def die_once():
    directory, name = (sys.argv[sys.argv.index(flag) + 1] for flag in ("--raft_data_dir", "--raft_id"))
    witness = Path(directory, f"{name}.died")
    if not witness.exists():
        witness.touch()
        signal.raise_signal(signal.SIGKILL)


if __name__ == "__main__":
    Store.migrations = *Store.migrations, REBUILD
    Store.configure = lambda self, db: db.create_function("die_once", 0, die_once)
    server.main()
