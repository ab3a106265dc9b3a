"""The service on SQLite of ``scripts/chaos``: transfers between accounts, with JSON over gRPC."""

import asyncio
import json
import sqlite3
import zlib
from typing import Any

import click
import grpc
import msgspec

from pyraft_lite import Entry, Node, NodeOptions, Program, node_program, request_id
from pyraft_lite.sqlite import SqliteFSM

OPENING_BALANCES = {"ada": 1000, "bob": 1000, "cleo": 1000}

COLLECTOR = "ada"
"""The account that gets the fees."""

RESPONSE_DELAY = 0.1
"""Seconds between a write without a request id and its response, so that most crashes of the leader fall there."""

# A reference is not UNIQUE, so that a transfer that runs twice shows.
TRANSFER_COLUMNS = """
    id INTEGER PRIMARY KEY, reference TEXT, source REFERENCES accounts, target REFERENCES accounts,
    cents INTEGER, fee INTEGER, at DEFAULT CURRENT_TIMESTAMP
"""

FIRST_MIGRATION = f"""
    CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL CHECK (cents >= 0));
    CREATE TABLE transfers ({TRANSFER_COLUMNS});
    CREATE TABLE tariff (fee INTEGER, since TEXT);
    INSERT INTO accounts SELECT key, value FROM json_each('{json.dumps(OPENING_BALANCES)}');
    INSERT INTO tariff (fee) VALUES (0);
"""

LATER_MIGRATION = f"""
    CREATE TABLE rebuilt ({TRANSFER_COLUMNS});
    INSERT INTO rebuilt SELECT * FROM transfers;
    DROP TABLE transfers;
    ALTER TABLE rebuilt RENAME TO transfers;
    CREATE INDEX transfers_by_source ON transfers (source);
    UPDATE tariff SET fee = fee + 1, since = CURRENT_TIMESTAMP;
"""
"""Rebuilds the largest table, and raises the fee. So the fee shows if a migration is skipped or runs twice."""


class Ledger(SqliteFSM):
    compare_interval = 1.0

    def __init__(self, migrations: int) -> None:
        self.migrations = [FIRST_MIGRATION] + [LATER_MIGRATION] * (migrations - 1)

    def execute(self, db: sqlite3.Connection, entry: Entry) -> bytes:
        """Books a transfer. An overdraft fails last, so it needs a rollback."""
        reference, source, target, cents = json.loads(entry.data)
        [(fee,)] = db.execute("SELECT fee FROM tariff")
        row = db.execute(
            "INSERT INTO transfers (reference, source, target, cents, fee) VALUES (?, ?, ?, ?, ?)",
            (reference, source, target, cents, fee),
        )
        for name, amount in (target, cents), (COLLECTOR, fee), (source, -cents - fee):
            db.execute("UPDATE accounts SET cents = cents + ? WHERE name = ?", (amount, name))
        expected_fee = self.version - 1  # The audit compares it with the booked one.
        return json.dumps({"id": row.lastrowid, "fee": expected_fee, "version": self.version}).encode()


def read_totals(db: sqlite3.Connection) -> tuple[int, int]:
    """Returns the sum of all balances, and the id of the last transfer."""
    [(cents,)] = db.execute("SELECT sum(cents) FROM accounts")
    [(last_id,)] = db.execute("SELECT coalesce(max(id), 0) FROM transfers")
    return cents, last_id


def read_books(db: sqlite3.Connection) -> dict[str, Any]:
    """Returns the balances and all transfers."""
    balances = dict(db.execute("SELECT name, cents FROM accounts").fetchall())
    transfers = db.execute("SELECT id, reference, source, target, cents, fee FROM transfers ORDER BY id").fetchall()
    return {"balances": balances, "transfers": transfers}


class LedgerService:
    def __init__(self, ledger: SqliteFSM) -> None:
        self._ledger = ledger

    async def transfer(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes | None:
        return await self._book(request, request_id(context))

    async def transfer_without_id(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes | None:
        response = await self._book(request, b"")
        await asyncio.sleep(RESPONSE_DELAY)
        return response

    async def _book(self, request: bytes, call_id: bytes) -> bytes | None:
        return await self._ledger.submit(request, call_id)

    async def totals(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        return msgspec.json.encode(await self._ledger.read(read_totals))

    async def books(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        books = await self._ledger.read(read_books, local=True)
        return zlib.compress(msgspec.json.encode(books))  # Those of a long run exceed the size of a message.

    def add_to_server(self, server: Any) -> None:
        methods = {
            "Transfer": self.transfer,
            "TransferWithoutId": self.transfer_without_id,
            "Totals": self.totals,
            "Books": self.books,
        }
        handlers = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in methods.items()}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Ledger", handlers)])


@click.command(cls=Program)
@node_program()
@click.option("--migrations", type=click.IntRange(min=1), required=True, help="How many migrations the program has.")
async def main(options: NodeOptions, migrations: int) -> None:
    """Runs one node of the ledger."""
    ledger = Ledger(migrations)
    async with Node(options, ledger) as node:
        node.add_service("Ledger", LedgerService(ledger), LedgerService.add_to_server)
        await node.run()


if __name__ == "__main__":
    main()
