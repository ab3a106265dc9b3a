"""A command-line client of the registry."""

import asyncio

import click

import registry_pb2 as pb
from pyraft_lite import CallError, LeaderChannel
from registry_pb2_grpc import RegistryStub


async def run(nodes: str, action: str, name: str) -> str:
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = RegistryStub(channel)
        method = stub.Register if action == "register" else stub.Find
        device = await method(pb.DeviceName(name=name), timeout=30)
        return f"device {device.id}" if device.id else "no such device"


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.argument("action", type=click.Choice(["register", "find"]))
@click.argument("name")
def main(nodes: str, action: str, name: str) -> None:
    """Registers or finds the device NAME."""
    try:
        click.echo(asyncio.run(run(nodes, action, name)))
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
