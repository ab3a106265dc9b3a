"""A command-line client of the lock service."""

import asyncio
from collections.abc import AsyncIterator

import click
import grpc

import locks_pb2 as pb
from locks_pb2_grpc import LocksStub
from pyraft_lite import CallError, LeaderChannel


async def keep_alive(stub: LocksStub, lease: pb.Lease) -> None:
    """Renews a lease until it is cancelled. Raises CallError if the lease has expired."""
    interval = lease.ttl_seconds / 4

    async def requests() -> AsyncIterator[pb.LeaseRequest]:
        while True:
            yield pb.LeaseRequest(lease=lease.id)
            await asyncio.sleep(interval)

    while True:
        call = stub.KeepAlive(requests(), wait_for_ready=True)  # Otherwise, it raises at once while no node leads.
        responses = aiter(call)
        try:
            while True:
                await asyncio.wait_for(anext(responses), 2 * interval)
        except TimeoutError:
            pass  # The node may hang, so open a new stream.
        except CallError as error:
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                raise
            await asyncio.sleep(interval)  # A new leader extends the lease.
        finally:
            call.cancel()


async def hold(stub: LocksStub, key: str, ttl_seconds: int) -> None:
    lease = await stub.Grant(pb.GrantRequest(ttl_seconds=ttl_seconds), timeout=30)
    lock = await stub.Acquire(pb.LockRequest(key=key, lease=lease.id), timeout=30)
    click.echo(f"holding {key} with the token {lock.token}")
    try:
        await keep_alive(stub, lease)
    except asyncio.CancelledError:  # Ctrl-C. After a crash, the lease expires instead.
        await stub.Revoke(pb.LeaseRequest(lease=lease.id), timeout=5)


async def run(nodes: str, action: str, key: str, ttl_seconds: int) -> None:
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = LocksStub(channel)
        if action == "hold":
            await hold(stub, key, ttl_seconds)
        else:
            lock = await stub.GetLock(pb.KeyRequest(key=key), timeout=30)
            click.echo(f"{key} is held with the token {lock.token}" if lock.lease else f"{key} is free")


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.option("--ttl", type=click.IntRange(1, 86400), default=5, help="Seconds until a crashed holder loses its lock.")
@click.argument("action", type=click.Choice(["hold", "show"]))
@click.argument("key")
def main(nodes: str, ttl: int, action: str, key: str) -> None:
    """Holds the lock KEY until Ctrl-C, or shows whether it is held."""
    try:
        asyncio.run(run(nodes, action, key, ttl))
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
