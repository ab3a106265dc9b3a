"""The code in the guides for applications is that of the examples."""

import asyncio
import json
from types import SimpleNamespace

import grpc
import pytest

from pyraft_lite import EntryType, LeaderChannel, Node, State
from tests.docs.walk_through import ROOT, blocks
from tests.parity.servers import NAME, Stub, call, new_node, register
from tests.support.timing import until

GUIDE = "docs/services/writing.md"
NOT_EXCERPTS = (
    "asyncio.run(main",
    "delete_old_orders",
    "reservations",
    "add_event",
    "new_feed",
    "next_token",
)


@pytest.mark.parametrize(
    ("guide", "files"),
    [
        ("docs/classes/writing.md", ["classes/jobs.py", "classes/back_office.py"]),
        (GUIDE, ["sqlite_*/*.py"]),
        ("docs/services/recipes.md", ["sqlite_*/*.py"]),
    ],
)
def test_excerpts_are_in_the_examples_as_they_are_shown(guide: str, files: list[str]) -> None:
    example = "".join(file.read_text() for pattern in files for file in (ROOT / "examples").glob(pattern))
    excerpts = [block for block in blocks(guide, "python") if not any(word in block for word in NOT_EXCERPTS)]
    assert excerpts
    assert not [excerpt for excerpt in excerpts if excerpt not in example]


async def test_the_gate_opens_once_every_member_has_the_level(tmp_path):
    (code,) = [block for block in blocks("docs/services/status.md", "python") if "require_level" in block]
    guide = {"grpc": grpc, "json": json, "Node": Node, "Store": object, "ServicerContext": object}
    exec(code, guide)
    store = SimpleNamespace(level=0)

    class Gated:
        async def Call(self, request, context):
            await guide["require_level"](node, store, int(request.value), context)
            return request

    async with new_node(tmp_path / "a", bootstrap=True, level=2) as node:
        node.add_service(NAME, Gated(), register)
        running = asyncio.create_task(node.run())
        await until(lambda: node.is_serving.is_set() and node.raft.state is State.LEADER)
        assert (await call(node.raft.me.address, text="3"))["raised"] is grpc.StatusCode.FAILED_PRECONDITION
        assert (await call(node.raft.me.address, text="2"))["responses"] == ["2"]
        commands = [each.data for each in node.raft.read_log(1, 100, 1000) if each.type is EntryType.COMMAND]
        assert commands == [b'["raise_level", 2]']
        node.stop()
        await running


async def test_a_server_beside_a_node_finishes_its_calls_before_the_node_stops(tmp_path):
    (code,) = [block for block in blocks("docs/services/server.md", "python") if "run_beside" in block]
    guide = {"grpc": grpc, "Node": Node}
    exec(code, guide)

    class Replicated:
        async def Call(self, request, context):
            await node.raft.apply(request.value.encode())
            return request

    class Existing:
        async def Call(self, request, context):
            node.stop()
            await until(lambda: node.raft.internal.stop_requested_at)
            async with LeaderChannel(node.raft.me.address) as channel:
                return await Stub(channel).Call(request, timeout=30)

    server = grpc.aio.server()
    register(Existing(), server)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    async with new_node(tmp_path / "a", bootstrap=True) as node:
        node.add_service(NAME, Replicated(), register)
        running = asyncio.create_task(guide["run_beside"](node, server))
        await until(lambda: node.is_serving.is_set() and node.raft.state is State.LEADER)
        assert (await call(address, text="word"))["responses"] == ["word"]
        await running
    assert (await call(address))["raised"] is grpc.StatusCode.UNAVAILABLE
