"""A ledger on ``SqliteFSM.transaction``, with messages in JSON, and its client."""

import asyncio
import json
import uuid

import click
import grpc

from pyraft_lite import LeaderChannel, Node, Program, node_program, request_id
from pyraft_lite.sqlite import SqliteFSM

ACCOUNTS = range(1, 5)
OPENING_BALANCE = 1_000_000
FEE_ACCOUNT = 0

SCHEMA = """
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER CHECK (balance >= 0));
    CREATE TABLE transfers (id TEXT PRIMARY KEY, time DEFAULT (datetime('now')));
    CREATE TABLE postings (transfer REFERENCES transfers ON DELETE CASCADE, account REFERENCES accounts, amount);
""" + "".join(f"INSERT INTO accounts VALUES ({each}, {OPENING_BALANCE});" for each in (FEE_ACCOUNT, *ACCOUNTS))


def transfer(db, source, target, amount, fee):
    """Computes the balances in Python, so that a stale read loses money. An overdraft fails at the last statement."""
    name = uuid.uuid4().hex
    postings = [(name, target, amount), (name, FEE_ACCOUNT, fee), (name, source, -amount - fee)]
    db.execute("INSERT INTO transfers (id) VALUES (?)", [name])
    db.executemany("INSERT INTO postings VALUES (?, ?, ?)", postings)
    for _, account, change in postings:
        (balance,) = db.execute("SELECT balance FROM accounts WHERE id = ?", [account]).fetchone()
        db.execute("UPDATE accounts SET balance = ? WHERE id = ?", [balance + change, account])
    return {"id": name, "fee": fee}


def run_statements(db, statements):
    """Returns the rows of the last statement."""
    return [db.execute(each).fetchall() for each in statements][-1]


class Store(SqliteFSM):
    migrations = (SCHEMA,)


class StoreWithCommands(Store):
    def execute(self, db, entry):
        return json.dumps(run_statements(db, json.loads(entry.data))).encode()


class Ledger:
    def __init__(self, store, fee):
        self._store = store
        self._fee = fee

    async def transfer(self, request, context):
        return await self._store.transaction(transfer, *request, self._fee, request_id=request_id(context))

    async def run(self, request, context):
        return await self._store.transaction(run_statements, request, request_id=request_id(context))

    async def alter(self, request, context):
        return await self._store.transaction(run_statements, request, request_id=request_id(context), schema=True)

    async def submit(self, request, context):
        return json.loads(await self._store.submit(encode(request), request_id(context)))

    def register(self, server):
        methods = self.transfer, self.run, self.alter, self.submit
        handlers = {each.__name__: grpc.unary_unary_rpc_method_handler(each, json.loads, encode) for each in methods}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Ledger", handlers)])


def encode(message):
    return json.dumps(message).encode()


async def call(channel, method, *request, attempts=1000):
    """Calls a method, and retries under one request id."""
    send = channel.unary_unary(f"/Ledger/{method}", encode, json.loads)
    return await send(request, metadata={"raft-request-id": uuid.uuid4().hex}, attempts=attempts, timeout=60)


def call_blocking(cluster, method, *request, **options):
    async def send():
        async with LeaderChannel(cluster.addresses) as channel:
            return await call(channel, method, *request, **options)

    return asyncio.run(send())


@click.command(cls=Program)
@node_program()
@click.option("--fee", default=1, help="Stands for a change of the function in a deploy.")
@click.option("--commands", is_flag=True, help="Define execute, as 0.16.0 requires.")
@click.option("--cache_mb", default=2, help="The size of SQLite's page cache.")
async def main(options, fee, commands, cache_mb):
    store = StoreWithCommands() if commands else Store()
    store.configure = lambda db: db.execute(f"PRAGMA cache_size = -{cache_mb * 1000}")
    async with Node(options, store) as node:
        node.add_service("Ledger", Ledger(store, fee), Ledger.register)
        await node.run()


if __name__ == "__main__":
    main()
