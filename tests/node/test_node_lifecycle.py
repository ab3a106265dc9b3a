"""Mistakes in starting and stopping a node are harmless, or get a clear error."""

import asyncio

import pytest

from pyraft_lite import Config, Node, NodeOptions, State
from pyraft_lite.testing.processes import free_ports
from tests.node.guarded_nodes import guarded_nodes
from tests.runtime.raft_cluster import Journal


def new_options(directory, **others):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = Config(local_id="a", local_address=address)
    return NodeOptions(raft=config, directory=str(directory), listen=address, owns_process=False, **others)


async def test_swapped_arguments_are_rejected(tmp_path):
    with pytest.raises(TypeError, match="options must be a NodeOptions"):
        Node(Journal(), new_options(tmp_path))


async def test_a_subclass_can_have_its_own_store(tmp_path):
    class StoreNode(Node):
        def __init__(self, options, store):
            super().__init__(options, store)
            self._store = store

    journal = Journal()
    async with StoreNode(new_options(tmp_path), journal) as node:
        assert node._store is journal


async def test_run_needs_the_context_and_runs_once(tmp_path):
    node = Node(new_options(tmp_path), Journal())
    with pytest.raises(RuntimeError, match="async with"):
        await node.run()
    async with node:
        running = asyncio.create_task(node.run())
        await node.is_serving.wait()
        with pytest.raises(RuntimeError, match="only once"):
            await node.run()
        node.stop()
        await running
    with pytest.raises(RuntimeError, match="async with"):
        await node.run()


async def test_a_node_cannot_be_entered_twice(tmp_path):
    node = Node(new_options(tmp_path), Journal())
    async with node:
        with pytest.raises(RuntimeError, match="create a new Node"):
            await node.__aenter__()
        assert node.raft.state is not State.SHUTDOWN
    with pytest.raises(RuntimeError, match="create a new Node"):
        await node.__aenter__()


async def test_different_thread_stops_a_node_with_a_plain_before_stop(tmp_path):
    calls = []
    asyncio.get_running_loop().set_debug(True)  # The loop then rejects calls that are not thread-safe.
    async with Node(new_options(tmp_path, bootstrap=True), Journal()) as node:
        node.before_stop = lambda: calls.append("called")
        running = asyncio.create_task(node.run())
        await node.raft.wait_applied(1)
        await asyncio.to_thread(node.stop)
        await running
    assert calls == ["called"]


async def test_leader_transfers_leadership_although_before_stop_fails(tmp_path):
    async def fail():
        raise KeyError

    async with guarded_nodes(tmp_path) as (leader, *_):
        leader.node.before_stop = fail
        with pytest.raises(KeyError):
            await leader.stop()
        leader.running = asyncio.create_task(asyncio.sleep(0))  # The cleanup awaits it again.
        assert leader.raft.state is not State.LEADER
