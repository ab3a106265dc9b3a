"""A node whose ``Put`` runs the same function either as a command or as a transaction."""

import os
import sqlite3
from collections.abc import Callable

import click
import grpc
from grpc.aio import ServicerContext

from examples.sqlite_kv.kv_pb2 import PutRequest
from pyraft_lite import Entry, Node, NodeOptions, Program, node_program
from pyraft_lite.sqlite import SqliteFSM

SERVICE = "kv.v1.KeyValue"


def put(db: sqlite3.Connection, data: bytes) -> bytes:
    """Stores a value with its next revision, so that every call changes the row. Returns an empty message."""
    request = PutRequest.FromString(data)
    row = db.execute("SELECT revision FROM items WHERE key = ?", (request.key,)).fetchone()
    db.execute(
        "INSERT INTO items (key, revision, value) VALUES (?, ?, ?) "
        "ON CONFLICT (key) DO UPDATE SET revision = excluded.revision, value = excluded.value",
        (request.key, row[0] + 1 if row else 1, request.value),
    )
    return b""


class Store(SqliteFSM):
    migrations = ("CREATE TABLE items (key TEXT PRIMARY KEY, revision INTEGER, value BLOB)",)

    def execute(self, db: sqlite3.Connection, entry: Entry) -> bytes:
        return put(db, entry.data)


class KeyValue:
    def __init__(
        self, store: SqliteFSM, method: str, write: Callable[[sqlite3.Connection, bytes], bytes] = put
    ) -> None:
        self._write = write
        self._store = store
        self._method = method

    async def Put(self, request: bytes, context: ServicerContext) -> bytes | None:
        request_id = os.urandom(16).hex().encode()  # The load generator sends none.
        if self._method == "submit":
            return await self._store.submit(request, request_id)
        return await self._store.transaction(self._write, request, request_id=request_id)

    def register(self, server: grpc.aio.Server) -> None:
        handlers = {"Put": grpc.unary_unary_rpc_method_handler(self.Put)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, handlers)])


@click.command(cls=Program)
@node_program()
@click.option("--method", type=click.Choice(["submit", "transaction"]), required=True, help="The write path.")
async def main(options: NodeOptions, method: str) -> None:
    """Runs one node."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service(SERVICE, KeyValue(store, method), KeyValue.register)
        await node.run()


if __name__ == "__main__":
    main()
