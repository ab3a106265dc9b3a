"""The other ends of the price list: a writer, a consumer of the feed, and a receiver of the outbox."""

import asyncio
from collections.abc import AsyncIterator

import click
import grpc

import prices_pb2 as pb
from prices_pb2_grpc import PricesStub, ReceiverServicer, add_ReceiverServicer_to_server
from pyraft_lite import CallError, LeaderChannel

TEMPORARY = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "CANCELLED"}


async def follow(stub: PricesStub, cursor: pb.Cursor | None = None) -> AsyncIterator[pb.PriceList | pb.Event]:
    """Yields the events after a cursor. Without a valid one, it first yields a list that replaces all known prices."""
    while True:
        try:
            if cursor is None:
                prices = await stub.ListPrices(pb.Empty(), timeout=30)
                yield prices
                cursor = prices.cursor
            async for event in stub.Follow(cursor):
                yield event
                cursor = event.cursor
        except CallError as error:
            if error.code() is grpc.StatusCode.OUT_OF_RANGE:
                cursor = None
            elif error.code().name not in TEMPORARY or "larger than max" in (error.details() or ""):
                raise  # Only the text tells a message that is too large from an overload.
        await asyncio.sleep(0.2)


class Receiver(ReceiverServicer):
    """A real receiver stores each id in the same transaction as the event's effect."""

    def __init__(self) -> None:
        self.seen: set[str] = set()

    async def Deliver(self, event: pb.Event, context: object) -> pb.Empty:
        if event.cursor.id not in self.seen:
            click.echo(f"received: {event.price.item} costs {event.price.cents}")
            self.seen.add(event.cursor.id)
        return pb.Empty()


async def receive(address: str) -> None:
    server = grpc.aio.server()
    add_ReceiverServicer_to_server(Receiver(), server)
    server.add_insecure_port(address)
    await server.start()
    await server.wait_for_termination()


async def run(nodes: str, words: tuple[str, ...]) -> None:
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = PricesStub(channel)
        match words:
            case ["set", item, cents]:
                await stub.SetPrice(pb.Price(item=item, cents=int(cents)), timeout=30)
            case ["follow"]:
                async for update in follow(stub):
                    for price in [update.price] if isinstance(update, pb.Event) else update.prices:
                        click.echo(f"feed: {price.item} costs {price.cents}")
            case ["receive", address]:
                await receive(address)
            case _:
                raise ValueError(f"unknown action {' '.join(words)!r}. {main.help}")


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.argument("action", nargs=-1)
def main(nodes: str, action: tuple[str, ...]) -> None:
    """ACTION is "set ITEM CENTS", "follow" or "receive ADDRESS"."""
    try:
        asyncio.run(run(nodes, action))
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
