"""The node of the soak test: a fixed number of counters on SQLite. Requests and responses are decimal numbers."""

import asyncio
import gc
import sys
from types import SimpleNamespace

import click
import grpc

from pyraft_lite import Node, NodeOptions, node_program, request_id
from pyraft_lite.sqlite import SqliteFSM

NAME = "soak.Counters"
UNARY_METHODS = ("Transact", "Submit", "Total", "Hang")
ROWS = 1000


def increment(db, key):
    if not db.execute("UPDATE counters SET value = value + 1 WHERE key = ?", (key,)).rowcount:
        raise ValueError(f"unknown key {key}")


class Counters(SqliteFSM):
    compare_interval = 10.0
    migrations = (
        f"""
        CREATE TABLE counters (key INTEGER PRIMARY KEY, value INTEGER);
        INSERT INTO counters SELECT value, 0 FROM json_each('{list(range(ROWS))}');
        """,
    )

    def execute(self, db, entry):
        increment(db, int(entry.data))


class Service:
    def __init__(self, counters):
        self._counters = counters

    async def Transact(self, request, context):
        await self._counters.transaction(increment, int(request), request_id=request_id(context, required=False))
        return b""

    async def Submit(self, request, context):
        await self._counters.submit(request, request_id(context, required=False))
        return b""

    async def Total(self, request, context):
        [(total,)] = await self._counters.query("SELECT sum(value) FROM counters")
        return b"%d" % total

    async def Hang(self, request, context):
        await asyncio.Event().wait()

    async def Watch(self, request, context):
        yield request
        await asyncio.Event().wait()


def stub(channel):
    unary = {name: channel.unary_unary(f"/{NAME}/{name}") for name in UNARY_METHODS}
    return SimpleNamespace(**unary, Watch=channel.unary_stream(f"/{NAME}/Watch"))


def register(service, server):
    handlers = {name: grpc.unary_unary_rpc_method_handler(getattr(service, name)) for name in UNARY_METHODS}
    handlers["Watch"] = grpc.unary_stream_rpc_method_handler(service.Watch)
    server.add_registered_method_handlers(NAME, handlers)


async def count_blocks(request, context):
    gc.collect()
    return b"%d" % sys.getallocatedblocks()


def register_probe(method, server):
    server.add_registered_method_handlers("soak.Probe", {"Blocks": grpc.unary_unary_rpc_method_handler(method)})


@click.command()
@node_program()
async def main(options: NodeOptions) -> None:
    counters = Counters()
    async with Node(options, counters) as node:
        node.add_service(NAME, Service(counters), register, forward=stub)
        node.add_service("soak.Probe", count_blocks, register_probe)
        await node.run()


if __name__ == "__main__":
    main()
