"""A node of the job queue: the gRPC methods, and the leader's jobs."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial

import click
from grpc.aio import ServicerContext

import jobs_pb2 as pb
import store
from jobs_pb2_grpc import QueueServicer, QueueStub, add_QueueServicer_to_server
from pyraft_lite import Feed, KeyWatches, Node, NodeOptions, Program, Raft, node_program, request_id

MAX_NAME = 200
"""Characters of a job's key, and of a worker's name."""

MAX_ERROR = 1000

MAX_PAYLOAD = 1_000_000

MAX_RUN_AT = 100_000_000_000
"""A later time is probably in milliseconds."""

ROUND_SECONDS = 0.05
"""How long woken workers have for their claims, before the jobs that are still ready wake further workers."""


class Queue(QueueServicer):
    def __init__(self, raft: Raft, database: store.Store, lease_seconds: int) -> None:
        self._database = database
        self._lease_seconds = lease_seconds
        self._feed = Feed(raft, self._page_at)
        self._watches = KeyWatches(raft, self._count_ready)
        self._waiting_workers = asyncio.Lock()
        self._wakeups = 0  # How many more workers the current round wakes.
        self._end_of_round = 0.0

    async def Submit(self, job: pb.NewJob, context: ServicerContext) -> pb.JobId:
        if not 0 < len(job.key) <= MAX_NAME:
            raise ValueError(f"the key has {len(job.key)} characters, must have 1 to {MAX_NAME}")
        if (size := len(job.payload)) > MAX_PAYLOAD:
            raise ValueError(f"the payload has {size} bytes, the limit is {MAX_PAYLOAD}")
        if job.run_at > MAX_RUN_AT:
            raise ValueError(f"run_at is {job.run_at}, must be a Unix time in seconds")
        return pb.JobId(id=await self._database.transaction(store.submit, job))

    async def WaitForJob(self, request: pb.Empty, context: ServicerContext) -> AsyncIterator[pb.Empty]:
        """This is a stream, because a transfer of leadership waits for unary calls, but not for streams.

        Workers wait in line, and only the first one watches the queue. Each round wakes one worker for each ready job.
        """
        async with self._waiting_workers:
            if not self._wakeups or time.monotonic() > self._end_of_round:
                await asyncio.sleep(self._end_of_round - time.monotonic())
                self._wakeups = await self._wait_for_ready_jobs()
                self._end_of_round = time.monotonic() + ROUND_SECONDS
            self._wakeups -= 1
        yield pb.Empty()

    async def _wait_for_ready_jobs(self) -> int:
        async with aclosing(self._watches.follow("ready")) as counts:
            while not (count := await anext(counts)):
                pass
        return count

    async def _count_ready(self, keys: list[str]) -> dict[str, int]:
        return {"ready": await self._database.read(store.count_ready)}

    async def Claim(self, worker: pb.Worker, context: ServicerContext) -> pb.Job:
        arguments = worker.name[:MAX_NAME], self._lease_seconds
        job = await self._database.transaction(store.claim, *arguments, request_id=request_id(context))
        if not job.HasField("lease"):
            return job
        # This node has just applied the claim, so a local read sees it.
        payload = await self._database.read(partial(store.payload_of, lease=job.lease), local=True)
        if payload is None:  # This is a retry, and it has arrived after the end of its lease.
            return pb.Job()
        job.payload = payload
        return job

    async def Heartbeat(self, lease: pb.Lease, context: ServicerContext) -> pb.Empty:
        await self._database.transaction(store.heartbeat, lease, self._lease_seconds)
        return pb.Empty()

    async def Complete(self, lease: pb.Lease, context: ServicerContext) -> pb.Empty:
        await self._database.transaction(store.complete, lease, request_id=request_id(context))
        return pb.Empty()

    async def Fail(self, failure: pb.Failure, context: ServicerContext) -> pb.Empty:
        arguments = failure.lease, failure.error[:MAX_ERROR]
        await self._database.transaction(store.fail, *arguments, request_id=request_id(context))
        return pb.Empty()

    async def Revive(self, job: pb.JobKey, context: ServicerContext) -> pb.JobId:
        return pb.JobId(id=await self._database.transaction(store.revive, job.key, request_id=request_id(context)))

    async def GetStats(self, request: pb.Empty, context: ServicerContext) -> pb.Stats:
        return await self._database.read(store.stats)

    async def Follow(self, cursor: pb.Cursor, context: ServicerContext) -> AsyncIterator[pb.Event]:
        async for event in self._feed.follow(cursor.position):
            yield event

    async def _page_at(self, cursor: bytes) -> list[tuple[bytes, pb.Event]]:
        return await self._database.read(partial(store.page_at, start=cursor), local=True)


@click.command(cls=Program)
@click.option(
    "--lease_seconds", type=click.IntRange(1, 86_400), default=30, help="How long a claim or a heartbeat holds a job."
)
@node_program(version="1.0")
async def main(options: NodeOptions, lease_seconds: int) -> None:
    """Runs one node of the job queue."""
    database = store.Store()
    async with Node(options, database) as node:
        node.add_service(
            "jobs.v1.Queue",
            Queue(node.raft, database, lease_seconds),
            add_QueueServicer_to_server,
            forward=QueueStub,
            repeatable=["Submit", "Heartbeat"],  # A second run changes nothing that matters, so they need no id.
            streams=1000,  # Each idle worker has one.
        )
        node.add_leader_job("advancing jobs", partial(database.transaction, store.advance), interval=0.5)
        node.add_leader_job("pruning events", partial(database.transaction, store.prune_events), interval=60)
        await node.run()


if __name__ == "__main__":
    main()
