"""A ``Feed`` on one node: the delay of its events, and a consumer that falls behind."""

import asyncio
import statistics
import struct
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.programs import feed_node
from bench.systems.clusters import NODES, BenchCluster
from bench.systems.processes import memory_mib
from bench.workloads.calls import Results, Systems
from bench.workloads.slices import Figures, alternate, live_clusters
from grpc_lite.client.connection import GrpcConnection
from pyraft_lite import run_process

CONSUMERS = 10, 300, 1000
RATE = 50
STREAMS_PER_CONNECTION = 10
BACKLOG = 100_000
FILL_BATCH = 2000

ADD, FILL, FOLLOW = (f"/{feed_node.SERVICE}/{each}" for each in ("Add", "Fill", "Follow"))

_SENT_AT = struct.Struct("d92x")


class FeedCluster(BenchCluster):
    """One node of :mod:`bench.programs.feed_node`."""

    title = "Feed"
    program = (sys.executable, "-m", "bench.programs.feed_node")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, NODES[:1])


def feed(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures a steady writer with more and more consumers, and then one consumer that does not read."""
    with live_clusters(systems, directory) as clusters:
        for consumers in CONSUMERS:
            yield from alternate(f"{consumers:,} consumers", clusters, seconds, partial(_measure_slice, consumers))
        for cluster in clusters:
            yield cluster.title, (f"{BACKLOG:,} events behind", run_process(_fall_behind(cluster)))


def _measure_slice(consumers: int, cluster: BenchCluster, seconds: float) -> Figures:
    return run_process(_follow_writes(cluster.addresses, consumers, seconds))


async def _follow_writes(address: str, consumers: int, seconds: float) -> Figures:
    """The delay lasts from the start of a write until its event arrives."""
    events: list[float] = []

    def receive(event: bytes) -> None:
        events.append(time.monotonic() - _SENT_AT.unpack(event)[0])

    with ExitStack() as stack:
        writer = stack.enter_context(GrpcConnection(address))
        cursor = await writer.unary_unary(FILL)(b"1")
        for number in range(consumers):
            if number % STREAMS_PER_CONNECTION == 0:
                connection = stack.enter_context(GrpcConnection(address))
                await connection.connecting
            connection.call(FOLLOW, receive, lambda *_: None).send(cursor, last=True)
        await asyncio.sleep(1)
        began, writes = time.monotonic(), 0
        while (now := time.monotonic()) < began + seconds:  # One caller, so a slow write delays the next.
            await writer.unary_unary(ADD)(_SENT_AT.pack(now))
            writes += 1
            await asyncio.sleep(now + 1 / RATE - time.monotonic())
        async with asyncio.timeout(60):
            while len(events) < writes * consumers:  # noqa: ASYNC110  # An event for each message would cost time.
                await asyncio.sleep(0.05)
    return {"writes/s": writes / (now - began), "median delay ms": 1000 * statistics.median(events)}


async def _fall_behind(cluster: BenchCluster) -> Figures:
    """Measures the node's memory while a consumer does not read, and then the time that this consumer needs."""
    address, megabytes = cluster.addresses, partial(memory_mib, cluster.nodes[NODES[0]], "RssAnon")
    with GrpcConnection(address) as writer, GrpcConnection(address) as reader:
        for _ in range(BACKLOG // FILL_BATCH):  # The node's caches fill meanwhile.
            cursor = await writer.unary_unary(FILL)(b"%d" % FILL_BATCH)
        stream, before = reader.unary_stream(FOLLOW)(cursor), megabytes()
        for _ in range(BACKLOG // FILL_BATCH):
            await writer.unary_unary(FILL)(b"%d" % FILL_BATCH)
        growth, began = megabytes() - before, time.monotonic()
        for _ in range(BACKLOG):
            await stream.read()
        return {"growth of memory MiB": growth, "s to catch up": time.monotonic() - began}
