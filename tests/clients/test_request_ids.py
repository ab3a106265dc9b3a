"""All attempts of a call reach the leader's servicer with one request id."""

import asyncio

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from pyraft_lite import Deduplicated, LeaderChannel, grpcio_channel, request_id
from tests.parity.servers import Stub, call, register, two_nodes
from tests.runtime.raft_cluster import Journal

OWN_ID = "order-0123456789"


class FailsOnce:
    """Records the id of each attempt, and fails the first attempt with that id."""

    def __init__(self, raft, seen):
        self.raft, self.seen = raft, seen

    async def Call(self, request, context):
        found = request_id(context)
        await self.raft.apply(b"word", found)
        self.seen.append(found.decode())
        if self.seen.count(found.decode()) == 1:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "try again")
        return StringValue(value=str(context.time_remaining()))


@pytest.fixture
async def cluster(tmp_path):
    seen = []

    def add(node):
        node.add_service("parity.v1.Service", FailsOnce(node.raft, seen), register, forward=Stub)

    async with two_nodes(tmp_path, add, new_fsm=lambda: Deduplicated(Journal())) as nodes:
        nodes.seen = seen
        yield nodes


async def test_attempts_share_an_id_and_calls_do_not(cluster):
    metadata = [("tenant", "blue")]
    async with LeaderChannel(cluster.leader, request_ids=True) as channel:
        default = await Stub(channel).Call(StringValue(), metadata=metadata)
        longer = await Stub(channel).Call(StringValue(), metadata=metadata, timeout=600)
        await Stub(channel).Call(StringValue(), metadata={"Raft-Request-Id": OWN_ID})
    first, second, _ = dict.fromkeys(cluster.seen)
    assert cluster.seen == [first, first, second, second, OWN_ID, OWN_ID]
    assert float(default.value) <= 61 < float(longer.value)


async def test_a_follower_forwards_the_id(cluster):
    async with LeaderChannel(cluster.follower, health_service=None, request_ids=True) as channel:
        await Stub(channel).Call(StringValue())
    await call(cluster.follower, metadata=[("raft-request-id", OWN_ID)])
    assert cluster.seen == [cluster.seen[0], cluster.seen[0], OWN_ID]


async def test_grpcio_retries_with_the_id_of_the_caller(cluster):
    with grpcio_channel([cluster.follower, cluster.leader]) as channel:
        await asyncio.to_thread(Stub(channel).Call, StringValue(), metadata=[("raft-request-id", OWN_ID)], timeout=60)
    assert cluster.seen == [OWN_ID, OWN_ID]


async def test_a_call_without_a_valid_id_is_rejected(cluster):
    cases = {"is missing": [], "has length 15": ["x" * 15], "has length 129": ["x" * 129], "2 times": [OWN_ID] * 2}
    async with LeaderChannel(cluster.leader) as channel:
        for problem, ids in cases.items():
            rejected = Stub(channel).Call(StringValue(), metadata=[("raft-request-id", each) for each in ids])
            assert await rejected.code() is grpc.StatusCode.INVALID_ARGUMENT
            assert problem in await rejected.details()
    assert cluster.seen == []
