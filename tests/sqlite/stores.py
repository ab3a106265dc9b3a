"""A store whose commands are scripts, and a driver that gives it batches as a node does."""

import json
import sqlite3
from contextlib import contextmanager

from pyraft_lite import Entry, EntryType
from pyraft_lite.sqlite import SqliteFSM

FAMILY = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE CASCADE);
"""
ENDLESS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"


class Scripts(SqliteFSM):
    """A command is a list of statements. One that starts with "?" may fail, and "raise" raises an exception."""

    def __init__(self, *migrations):
        self.migrations = migrations or (FAMILY,)

    def execute(self, db, entry):
        return run_script(db, entry.data)


def run_script(db, data):
    results = []
    for statement in json.loads(data):
        if statement == "raise":
            raise KeyError("on purpose")
        try:
            results.append(db.execute(statement.removeprefix("?")).fetchall())
        except sqlite3.IntegrityError:
            if not statement.startswith("?"):
                raise
    return repr(results).encode()


def run(db, *statements):
    """A function for a transaction, which returns the rows of its last statement."""
    return [db.execute(each).fetchall() for each in statements][-1]


def script(*statements):
    return json.dumps(statements).encode()


def store_of(function, *migrations, configure=None):
    """Returns a store that runs ``function(db)`` for every command."""
    store = Scripts(*migrations)
    store.execute = lambda db, entry: function(db)
    if configure is not None:
        store.configure = configure
    return store


def entries(*commands, first=1):
    return [Entry(index, 1, EntryType.COMMAND, data) for index, data in enumerate(commands, first)]


@contextmanager
def opened(store, directory):
    """Yields the store's state machine with all migrations."""
    directory.mkdir(exist_ok=True)
    machine = store._pyraft_machine()
    machine.mark = machine.open(directory)
    try:
        while machine.version < machine.level:
            machine.migrate("migrated")
        yield machine
    finally:
        machine.close()


def rows(machine, sql):
    db = sqlite3.connect(machine.database.file)
    try:
        return db.execute(sql).fetchall()
    finally:
        db.close()


def save(view, file):
    try:
        with file.open("wb") as sink:
            view.persist(sink)
    finally:
        view.release()
    return file


def zero_page(file, text):
    data = bytearray(file.read_bytes())
    start = data.index(text) // 4096 * 4096
    data[start : start + 4096] = bytes(4096)
    file.write_bytes(data)
