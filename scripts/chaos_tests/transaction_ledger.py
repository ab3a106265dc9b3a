"""The ledger of ``scripts/chaos --transactions``, whose function is nondeterministic, and changes in each release.

Each release also adds a column. An even one uses a migration. An odd one uses ``schema=True``, so it can roll back.
"""

import json
import random
import sqlite3
import uuid

import click
import grpc

from pyraft_lite import Node, NodeOptions, Program, node_program, request_id
from pyraft_lite.sqlite import SqliteFSM
from scripts.chaos_tests.ledger import COLLECTOR, FIRST_MIGRATION, LedgerService

ADD_COLUMN = "ALTER TABLE transfers ADD COLUMN receipt_{}"


class TransactionLedger(SqliteFSM):
    compare_interval = 1.0

    def __init__(self, release: int) -> None:
        self.release = release
        self.migrations = [FIRST_MIGRATION, *(ADD_COLUMN.format(even) for even in range(2, release + 1, 2))]

    def has_column(self, db: sqlite3.Connection) -> bool:
        return any(name == f"receipt_{self.release}" for _, name, *_ in db.execute("PRAGMA table_info(transfers)"))

    def add_column(self, db: sqlite3.Connection) -> None:
        if not self.has_column(db):
            db.execute(ADD_COLUMN.format(self.release))

    def book(self, db: sqlite3.Connection, reference: str, source: str, target: str, cents: int) -> dict[str, object]:
        """Books a transfer. Python computes the balances, so that a stale read loses money. An overdraft fails last."""
        fee, receipt = random.randint(0, self.release), uuid.uuid4().hex
        row = db.execute(
            "INSERT INTO transfers (reference, source, target, cents, fee) VALUES (?, ?, ?, ?, ?)",
            (reference, source, target, cents, fee),
        )
        if self.has_column(db):
            db.execute(f"UPDATE transfers SET receipt_{self.release} = ? WHERE id = ?", (receipt, row.lastrowid))
        for name, amount in (target, cents), (COLLECTOR, fee), (source, -cents - fee):
            [(balance,)] = db.execute("SELECT cents FROM accounts WHERE name = ?", (name,))
            db.execute("UPDATE accounts SET cents = ? WHERE name = ?", (balance + amount, name))
        return {"id": row.lastrowid, "fee": fee, "version": self.version, "receipt": receipt}


class TransactionService(LedgerService):
    _ledger: TransactionLedger

    def __init__(self, ledger: TransactionLedger) -> None:
        super().__init__(ledger)
        self._must_add_column = ledger.release % 2 == 1

    async def transfer(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        if self._must_add_column:
            column_id = request_id(context, suffix=b"/column/%d" % self._ledger.release)
            await self._ledger.transaction(self._ledger.add_column, request_id=column_id, schema=True)
            self._must_add_column = False
        return await self._book(request, request_id(context))

    async def _book(self, request: bytes, call_id: bytes) -> bytes:
        result = await self._ledger.transaction(self._ledger.book, *json.loads(request), request_id=call_id)
        return json.dumps(result).encode()


@click.command(cls=Program)
@node_program()
@click.option("--release", type=click.IntRange(min=1), required=True, help="Which release of the ledger to run.")
async def main(options: NodeOptions, release: int) -> None:
    """Runs one node of the ledger."""
    ledger = TransactionLedger(release)
    async with Node(options, ledger) as node:
        node.add_service("Ledger", TransactionService(ledger), LedgerService.add_to_server)
        await node.run()


if __name__ == "__main__":
    main()
