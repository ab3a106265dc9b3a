"""Concurrent calls share their log writes, on both engines."""

import asyncio

import grpc
import pytest

from grpc_lite.server import gathering
from grpc_lite.server.engines import ENGINES
from pyraft_lite import Config, Node, NodeOptions
from pyraft_lite.testing.processes import WAIT_TIMEOUT, begin_cluster, free_ports
from raftexample.application import ExampleService, WordTracker
from raftexample.pb.example_pb2 import AddWordRequest
from raftexample.pb.example_pb2_grpc import ExampleStub, add_ExampleServicer_to_server

CALLS = 256


@pytest.mark.parametrize("engine", ENGINES)
async def test_waiting_calls_share_log_writes(tmp_path, monkeypatch, engine):
    for name in ("MAX_HOLD", "READ_TIME", "RESTART_AFTER"):  # Only the order of grpc.aio's steps counts.
        monkeypatch.setattr(gathering, name, WAIT_TIMEOUT)
    address, tracker = f"127.0.0.1:{free_ports(1)[0]}", WordTracker()
    begin_cluster(tmp_path, "a", address)
    config = Config(local_id="a", local_address=address)
    options = NodeOptions(raft=config, directory=tmp_path, listen=address, owns_process=False, grpc_engine=engine)
    async with Node(options, tracker) as node:
        node.add_service("Example", ExampleService(node.raft, tracker), add_ExampleServicer_to_server)
        running = asyncio.create_task(node.run())
        await node.raft.wait_applied(2)
        with grpc.insecure_channel(address) as channel:
            add = ExampleStub(channel).AddWord
            # The event loop stands still meanwhile, so the calls queue up.
            calls = [add.future(AddWordRequest(word="word"), timeout=WAIT_TIMEOUT) for _ in range(CALLS)]
            indexes = await asyncio.to_thread(lambda: {call.result().commit_index for call in calls})
        node.stop()
        await running
    assert len(indexes) == CALLS
    assert sum(node.raft.internal.writes.counts) < CALLS / 4
