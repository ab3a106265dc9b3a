"""A node whose ``Put`` inserts a small row into a table with two indexes."""

import sqlite3

import click

from bench.programs.sqlite_writer import SERVICE, KeyValue
from pyraft_lite import Node, NodeOptions, Program, node_program
from pyraft_lite.sqlite import SqliteFSM

TABLE = "CREATE TABLE events (id INTEGER PRIMARY KEY, token BLOB, owner BLOB, body BLOB);"
INDEXES = "CREATE INDEX by_token ON events (token); CREATE INDEX by_owner ON events (owner);"

KEY_BYTES = 16
BODY_BYTES = 76


class Store(SqliteFSM):
    migrations = (TABLE + INDEXES,)
    compare_interval = None  # The workload starts its round itself, to measure it apart from the snapshot.


def insert(db: sqlite3.Connection, data: bytes) -> bytes:
    """Stores a request as a row, and returns an empty message."""
    row = data[:KEY_BYTES], data[KEY_BYTES:-BODY_BYTES], data[-BODY_BYTES:]
    db.execute("INSERT INTO events (token, owner, body) VALUES (?, ?, ?)", row)
    return b""


@click.command(cls=Program)
@node_program()
async def main(options: NodeOptions) -> None:
    """Runs one node."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service(SERVICE, KeyValue(store, "transaction", insert), KeyValue.register)
        await node.run()


if __name__ == "__main__":
    main()
