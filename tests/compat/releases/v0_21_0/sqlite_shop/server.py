"""A node of the shop: its tables, transactions and gRPC methods."""

import sqlite3
import uuid

import click
import grpc
from grpc.aio import ServicerContext

import shop_pb2 as pb
from pyraft_lite import Node, NodeOptions, Program, node_program, request_id
from pyraft_lite.sqlite import SqliteFSM
from shop_pb2_grpc import ShopServicer, ShopStub, add_ShopServicer_to_server


class Store(SqliteFSM):
    migrations = (
        """
        CREATE TABLE stock (item TEXT PRIMARY KEY, units INTEGER NOT NULL CHECK (units >= 0));
        CREATE TABLE orders (id TEXT PRIMARY KEY, item TEXT REFERENCES stock, units INTEGER, placed_at TEXT);
        """,
    )


class OutOfStockError(Exception):
    pass


def units_in_stock(db: sqlite3.Connection, item: str) -> int:
    row = db.execute("SELECT units FROM stock WHERE item = ?", [item]).fetchone()
    return row[0] if row else 0


def restock(db: sqlite3.Connection, delivery: pb.Delivery) -> pb.Stock:
    db.execute("INSERT OR IGNORE INTO stock (item, units) VALUES (?, 0)", [delivery.item])
    db.execute("UPDATE stock SET units = units + ? WHERE item = ?", [delivery.units, delivery.item])
    return pb.Stock(units=units_in_stock(db, delivery.item))


def place(db: sqlite3.Connection, order: pb.Order) -> pb.Receipt:
    available = units_in_stock(db, order.item)
    if available < order.units:
        raise OutOfStockError(f"only {available} units of {order.item!r} are in stock")
    order_id = str(uuid.uuid4())
    db.execute("UPDATE stock SET units = units - ? WHERE item = ?", [order.units, order.item])
    db.execute(
        "INSERT INTO orders (id, item, units, placed_at) VALUES (?, ?, ?, datetime('now'))",
        [order_id, order.item, order.units],
    )
    return pb.Receipt(order_id=order_id)


class Shop(ShopServicer):
    def __init__(self, store: Store) -> None:
        self._store = store

    async def Restock(self, request: pb.Delivery, context: ServicerContext) -> pb.Stock:
        return await self._store.transaction(restock, request, request_id=request_id(context))

    async def Place(self, request: pb.Order, context: ServicerContext) -> pb.Receipt:
        if request.units == 0:
            raise ValueError("units is 0, must be at least 1")
        try:
            return await self._store.transaction(place, request, request_id=request_id(context))
        except OutOfStockError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))

    async def GetStock(self, request: pb.StockRequest, context: ServicerContext) -> pb.Stock:
        return pb.Stock(units=await self._store.read(lambda db: units_in_stock(db, request.item)))


@click.command(cls=Program)
@node_program(version="1.0")
async def main(options: NodeOptions) -> None:
    """Runs one node of the shop."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service("shop.v1.Shop", Shop(store), add_ShopServicer_to_server, forward=ShopStub)
        await node.run()


if __name__ == "__main__":
    main()
