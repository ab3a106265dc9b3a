"""Writes through a ``LeaderChannel`` in a closed loop, and prints the totals as JSON."""

import asyncio
import json
import time

import click

from pyraft_lite import LeaderChannel
from raftexample.pb.example_pb2 import AddWordRequest
from raftexample.pb.example_pb2_grpc import ExampleStub

CALLERS = 64
REQUEST = AddWordRequest(word="w" * 16)


async def _measure(nodes: str, seconds: float, *, request_ids: bool) -> dict[str, float]:
    async def keep_calling() -> int:
        calls = 0
        while time.monotonic() < started + seconds:
            await stub.AddWord(REQUEST, timeout=5)
            calls += 1
        return calls

    async with LeaderChannel(nodes, request_ids=request_ids) as channel:
        stub = ExampleStub(channel)
        await stub.AddWord(REQUEST, timeout=5)  # Finds the leader.
        started, cpu_before = time.monotonic(), time.process_time()
        calls = sum(await asyncio.gather(*(keep_calling() for _ in range(CALLERS))))
        return {"calls": calls, "seconds": time.monotonic() - started, "cpu_seconds": time.process_time() - cpu_before}


@click.command()
@click.argument("nodes")
@click.argument("seconds", type=float)
@click.option("--request_ids", is_flag=True)
def main(nodes: str, seconds: float, request_ids: bool) -> None:
    """Calls NODES for SECONDS."""
    print(json.dumps(asyncio.run(_measure(nodes, seconds, request_ids=request_ids))))


if __name__ == "__main__":
    main()
