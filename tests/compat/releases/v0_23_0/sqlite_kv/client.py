"""A command-line client of the key-value service."""

import asyncio

import click
import grpc

import kv_pb2 as pb
from kv_pb2_grpc import KeyValueStub
from pyraft_lite import CallError, LeaderChannel

# A proxy that resets an idle stream causes INTERNAL, and a node that stops may cause CANCELLED.
INTERRUPTED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INTERNAL, grpc.StatusCode.CANCELLED)


async def run(nodes: str, token: str, words: tuple[str, ...]) -> None:
    metadata = [("authorization", f"Bearer {token}")]
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = KeyValueStub(channel)
        match words:
            case ["increment", key]:
                response = await stub.Increment(pb.IncrementRequest(key=key, amount=1), metadata=metadata, timeout=30)
                click.echo(response.value)
            case ["put", key, value]:
                await stub.Put(pb.PutRequest(key=key, value=value.encode()), metadata=metadata, timeout=30)
            case ["get", key]:
                show(await stub.Get(pb.GetRequest(key=key), metadata=metadata, timeout=30))
            case ["delete", key]:
                await stub.Delete(pb.DeleteRequest(key=key), metadata=metadata, timeout=30)
            case ["watch", key]:
                await watch(stub, key, metadata)
            case _:
                raise click.UsageError("want put KEY VALUE, get KEY, delete KEY, increment KEY or watch KEY")


async def watch(stub: KeyValueStub, key: str, metadata: list[tuple[str, str]]) -> None:
    """Prints the values of a key forever. The channel does not retry streams, so a failover needs a new call."""
    shown = None
    while True:
        try:
            async for item in stub.Watch(pb.GetRequest(key=key), metadata=metadata, wait_for_ready=True):
                if item != shown:  # Each call starts with the current value.
                    show(item)
                    shown = item
        except CallError as error:
            if error.code() not in INTERRUPTED:
                raise
        await asyncio.sleep(0.1)


def show(item: pb.Item) -> None:
    click.echo(item.value if item.found else "(not found)")


@click.command(context_settings={"allow_interspersed_args": False})  # A value may start with a minus sign.
@click.option("--nodes", envvar="KV_NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.option("--token", envvar="KV_TOKEN", show_envvar=True, required=True, help="The token of the service.")
@click.argument("words", nargs=-1, metavar="COMMAND")
def main(nodes: str, token: str, words: tuple[str, ...]) -> None:
    """Runs a command: put KEY VALUE, get KEY, delete KEY, increment KEY or watch KEY."""
    try:
        asyncio.run(run(nodes, token, words))
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
