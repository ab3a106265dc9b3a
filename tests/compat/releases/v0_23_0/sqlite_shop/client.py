"""A command-line client of the shop."""

import asyncio

import click

import shop_pb2 as pb
from pyraft_lite import CallError, LeaderChannel
from shop_pb2_grpc import ShopStub


async def run(nodes: str, action: str, item: str, units: int) -> str:
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = ShopStub(channel)
        if action == "order":
            receipt = await stub.Place(pb.Order(item=item, units=units), timeout=30)
            return f"order {receipt.order_id}"
        if action == "restock":
            stock = await stub.Restock(pb.Delivery(item=item, units=units), timeout=30)
        else:
            stock = await stub.GetStock(pb.StockRequest(item=item), timeout=30)
        return f"{stock.units} in stock"


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.argument("action", type=click.Choice(["restock", "order", "stock"]))
@click.argument("item")
@click.argument("units", default=1)
def main(nodes: str, action: str, item: str, units: int) -> None:
    """Restocks or orders UNITS of ITEM, or shows its stock."""
    try:
        click.echo(asyncio.run(run(nodes, action, item, units)))
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
