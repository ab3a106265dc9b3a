"""A worker of the job queue. Replace ``work`` with your own."""

import asyncio
import os
from contextlib import suppress

import click
import grpc

import jobs_pb2 as pb
from jobs_pb2_grpc import QueueStub
from pyraft_lite import CallError, LeaderChannel

CALL_TIMEOUT = 60

STREAM_TIMEOUT = 5

TEMPORARY = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "CANCELLED"}


async def work(job: pb.Job) -> None:
    """Sleeps for the milliseconds in the payload. A job can run twice, so make its effects idempotent by its key."""
    await asyncio.sleep(int(job.payload) / 1000)


async def wait_for_job(queue: QueueStub) -> None:
    """Returns once a job is ready, although a different worker may get it first."""
    while True:
        try:
            async for _ in queue.WaitForJob(pb.Empty(), timeout=STREAM_TIMEOUT):
                return
        except CallError as error:
            if error.code().name not in TEMPORARY:
                raise
        await asyncio.sleep(0.1)


async def run_job(queue: QueueStub, job: pb.Job) -> str:
    """Does the work while it renews the lease, reports the outcome, and returns it."""
    working = asyncio.create_task(work(job))
    try:
        while not (await asyncio.wait([working], timeout=job.lease_seconds / 3))[0]:
            await queue.Heartbeat(job.lease, timeout=CALL_TIMEOUT)
        if error := working.exception():
            await queue.Fail(pb.Failure(lease=job.lease, error=repr(error)), timeout=CALL_TIMEOUT)
            return "failed"
        await queue.Complete(job.lease, timeout=CALL_TIMEOUT)
        return "done"
    except CallError as error:
        if error.code() is grpc.StatusCode.ABORTED:
            return "lost"
        raise
    finally:
        working.cancel()


async def run(nodes: str) -> None:
    me = pb.Worker(name=f"python-{os.getpid()}")
    async with LeaderChannel(nodes, request_ids=True) as channel:
        queue = QueueStub(channel)
        while True:
            try:
                job = await queue.Claim(me, timeout=CALL_TIMEOUT)
                if job.HasField("lease"):
                    click.echo(f"{await run_job(queue, job)} {job.key}")
                else:
                    await wait_for_job(queue)
            except CallError as error:  # The cluster may be down for long. A job that this worker holds will expire.
                click.echo(f"error: {error.code().name}: {error.details()}", err=True)
                await asyncio.sleep(1)


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
def main(nodes: str) -> None:
    """Runs jobs, one at a time, and prints the outcome of each."""
    with suppress(KeyboardInterrupt):
        asyncio.run(run(nodes))


if __name__ == "__main__":
    main()
