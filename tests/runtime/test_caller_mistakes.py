"""No argument, callback or thread of a caller harms the node."""

import asyncio
import threading

import pytest

from pyraft_lite import OverloadedError, Settings
from tests.runtime.raft_cluster import Journal
from tests.runtime.single_node import single_node


async def batches(*commands):
    yield commands


@pytest.mark.parametrize(
    "call",
    [
        lambda raft: raft.apply("text"),
        lambda raft: raft.apply(5),
        lambda raft: raft.apply(b"x", "text"),
        lambda raft: raft.apply_all([b"x", "text"]),
        lambda raft: anext(raft.apply_stream(batches(b"x", "text"))),
        lambda raft: raft.add_nonvoter(2, raft.me.address),
        lambda raft: raft.remove_server(["b"]),
        lambda raft: raft.demote_voter(raft.me),
    ],
)
async def test_wrong_type_fails_only_its_call(tmp_path, call):
    async with single_node(tmp_path, Journal()) as raft:
        before = await raft.barrier()
        with pytest.raises(TypeError, match="must be"):
            await call(raft)
        assert await raft.barrier() == before + 1
        assert not any(limit.count for limit in raft.internal.limits)


async def test_caller_may_reuse_its_buffer_and_its_list(tmp_path):
    fsm, buffer = Journal(), bytearray(b"old")
    async with single_node(tmp_path, fsm) as raft:
        batch = [buffer, memoryview(buffer)]
        raft.propose(buffer, lambda _: None)
        results = raft.apply_all(batch)
        buffer[:] = b"new"
        batch.clear()
        await raft.barrier()
        assert fsm.commands == [b"old"] * 3
        assert len(await results) == 2


async def test_operations_work_from_a_different_loop(tmp_path):
    async def use(raft):
        assert (await raft.apply(b"x")).response == 1
        assert len(await raft.apply_all([b"y", b"z"])) == 2
        await asyncio.gather(raft.wait_applied(raft.last_index + 1), raft.barrier())
        await raft.read_index()
        await raft.verify_leader()
        await raft.remove_server("b")
        await raft.snapshot()
        with pytest.raises(RuntimeError, match="use apply_all"):
            raft.apply_stream(batches(b"x"))
        await raft.shutdown()

    threads = set()
    async with single_node(tmp_path, Journal()) as raft:
        raft.observe(lambda _: threads.add(threading.current_thread()))
        await asyncio.to_thread(asyncio.run, use(raft))
    assert not raft.failure
    assert threads == {threading.current_thread()}


async def test_proposal_of_a_different_thread_reports_overload_to_its_callback(tmp_path):
    fsm, outcomes = Journal(), asyncio.Queue()
    async with single_node(tmp_path, fsm, max_proposals=1) as raft:
        fsm.gate.clear()
        try:
            for _ in range(2):
                await asyncio.to_thread(raft.propose, b"x", outcomes.put_nowait)
            assert isinstance(await outcomes.get(), OverloadedError)
        finally:
            fsm.gate.set()
        assert (await outcomes.get()).response == 1


async def test_async_callback_runs_and_errors_of_callbacks_are_reported(tmp_path):
    async def fail(_):
        raise KeyError

    def cancel(_):
        raise asyncio.CancelledError

    errors = asyncio.Queue()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.put_nowait(context["exception"]))
    async with single_node(tmp_path, Journal()) as raft:
        for callback, kind in ((fail, KeyError), (cancel, asyncio.CancelledError)):
            raft.propose(b"x", callback)
            assert isinstance(await errors.get(), kind)
        await raft.barrier()


async def test_count_may_be_a_float(tmp_path):
    async with single_node(tmp_path, Journal(), settings=Settings(trailing_logs=1e0)) as raft:
        for _ in range(3):
            await raft.apply(b"x")
            await raft.snapshot()
    assert not raft.failure
