"""Runs a node on SQLite with a service that forwards, and whose methods describe their peer."""

import asyncio
import json
from types import SimpleNamespace

import click
import grpc

from pyraft_lite import Node, NodeOptions, node_program
from pyraft_lite.sqlite import SqliteFSM

NAME = "shop.v1.Shop"
UNARY_METHODS = ("Order", "Internal", "Hang")


class Store(SqliteFSM):
    migrations = ("CREATE TABLE orders (size INTEGER CHECK (size > 0))",)


class Service:
    def __init__(self, store):
        self._store = store

    async def Order(self, request, context):
        await self._store.transaction(lambda db: db.execute("INSERT INTO orders VALUES (?)", (len(request),)).rowcount)
        names = [name.decode() for name in context.peer_identities()]
        metadata = {key: str(value) for key, value in context.invocation_metadata()}
        return json.dumps({"peer": context.peer(), "names": names, "metadata": metadata}).encode()

    async def Internal(self, request, context):
        return request

    async def Hang(self, request, context):
        print("Hang has started", flush=True)
        try:
            await asyncio.Event().wait()
        finally:
            print("Hang was cancelled", flush=True)

    async def Watch(self, requests, context):
        async for request in requests:
            yield request


def stub(channel):
    unary = {name: channel.unary_unary(f"/{NAME}/{name}") for name in UNARY_METHODS}
    return SimpleNamespace(**unary, Watch=channel.stream_stream(f"/{NAME}/Watch"))


def register(service, server):
    handlers = {name: grpc.unary_unary_rpc_method_handler(getattr(service, name)) for name in UNARY_METHODS}
    handlers["Watch"] = grpc.stream_stream_rpc_method_handler(service.Watch)
    server.add_registered_method_handlers(NAME, handlers)


@click.command()
@node_program()
async def main(options: NodeOptions) -> None:
    store = Store()
    async with Node(options, store) as node:
        node.add_service(NAME, Service(store), register, forward=stub, peers_only=["Internal"])
        await node.run()


if __name__ == "__main__":
    main()
