"""Submits jobs to the queue, and shows what becomes of them."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import click
import grpc

import jobs_pb2 as pb
from jobs_pb2_grpc import QueueStub
from pyraft_lite import grpcio_channel

TIMEOUT = 30

TEMPORARY = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "CANCELLED"}


@contextmanager
def connected(nodes: str) -> Iterator[QueueStub]:
    try:
        with grpcio_channel(nodes, request_ids=True) as channel:
            yield QueueStub(channel)
    except grpc.RpcError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


@click.group()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.pass_context
def main(context: click.Context, nodes: str) -> None:
    """A client of the job queue."""
    context.obj = context.with_resource(connected(nodes))


@main.command()
@click.argument("key")
@click.argument("payload")
@click.option("--priority", default=0, help="A higher one runs first.")
@click.option("--delay", type=click.IntRange(0), default=0, help="The seconds before the job may run.")
@click.pass_obj
def submit(queue: QueueStub, key: str, payload: str, priority: int, delay: int) -> None:
    """Adds a job, unless the queue has one with this key."""
    job = pb.NewJob(key=key, payload=payload.encode(), priority=priority)
    if delay:
        job.run_at = int(time.time()) + 1 + delay
    click.echo(f"job {queue.Submit(job, timeout=TIMEOUT).id}")


@main.command()
@click.argument("key")
@click.pass_obj
def revive(queue: QueueStub, key: str) -> None:
    """Gives a dead job all of its attempts again."""
    click.echo(f"job {queue.Revive(pb.JobKey(key=key), timeout=TIMEOUT).id}")


@main.command()
@click.pass_obj
def stats(queue: QueueStub) -> None:
    """Counts the jobs in each state."""
    for state, count in sorted(queue.GetStats(pb.Empty(), timeout=TIMEOUT).jobs.items()):
        click.echo(f"{count} {state}")


@main.command()
@click.pass_obj
def follow(queue: QueueStub) -> None:
    """Prints each event from now on. It exits with OUT_OF_RANGE instead of skipping any."""
    cursor = queue.GetStats(pb.Empty(), timeout=TIMEOUT).cursor
    while True:
        try:
            for event in queue.Follow(cursor):
                click.echo(f"{event.kind} {event.key} {event.detail}".rstrip())
                cursor = event.cursor
        except grpc.RpcError as error:
            if error.code().name not in TEMPORARY:
                raise
        time.sleep(0.1)


if __name__ == "__main__":
    main()
