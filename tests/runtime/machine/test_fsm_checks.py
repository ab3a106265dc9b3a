"""A mistake in a state machine is reported, and an unusual state machine that works keeps working."""

import asyncio
import threading
from functools import wraps

import pytest

from pyraft_lite import FSM, Deduplicated, DiskFSM, RaftError
from pyraft_lite.node.replicas.digest import Digest, Digester
from tests.runtime.raft_cluster import Journal
from tests.runtime.single_node import single_node
from tests.support.timing import WAIT_TIMEOUT, until


def journal(**members):
    return type("Custom", (Journal,), members)()


async def apply(self, *_):
    return "ran"


def generate(self, _):
    yield "ran"


def hidden(*arguments):
    return apply(*arguments)


@pytest.mark.parametrize("fsm", [Journal, journal(apply=apply), journal(apply=generate), journal(restore=apply)])
async def test_state_machine_that_would_lose_commands_is_rejected(tmp_path, fsm):
    with pytest.raises(TypeError, match=r"plain def|pass an instance"):
        async with single_node(tmp_path, fsm):
            pass


@pytest.mark.parametrize("on_loop", [False, True])
async def test_hidden_async_apply_acknowledges_nothing(tmp_path, on_loop):
    async with single_node(tmp_path, journal(apply=hidden), apply_on_loop=on_loop) as raft:
        with pytest.raises(RaftError):
            await raft.apply(b"x")
        assert "apply must be a plain def" in raft.failure


async def test_decorator_may_run_an_async_apply(tmp_path):
    blocking = wraps(apply)(lambda *arguments: asyncio.run(apply(*arguments)))
    async with single_node(tmp_path, journal(apply=blocking)) as raft:
        assert (await raft.apply(b"x")).response == "ran"


async def test_coroutine_as_response_warns_once(tmp_path, caplog):
    async with single_node(tmp_path, journal(apply=lambda *_: asyncio.sleep(0, "ran"))) as raft:
        for _ in range(2):
            assert await (await raft.apply(b"x")).response == "ran"
    assert caplog.text.count("which no node runs") == 1


@pytest.mark.parametrize(
    "restore", [hidden, classmethod(lambda kind, _: kind()), FSM.restore, lambda *_: [b"kept"], lambda *_: 1]
)
async def test_restore_without_effect_fails_the_start(tmp_path, restore):
    async with single_node(tmp_path, Journal()) as raft:
        await raft.apply(b"kept")
        await raft.snapshot()
    with pytest.raises(RaftError, match=r"TypeError: .*restore"):
        async with single_node(tmp_path, journal(restore=restore)):
            pass


@pytest.mark.parametrize(
    ("fsm", "message"),
    [
        (journal(restore=None), "no restore method"),
        (journal(restore=FSM.restore), "no restore method"),
        (journal(snapshot=apply), "snapshot must be a plain def"),
        (journal(snapshot=lambda _: b"state"), "snapshot returned bytes"),
    ],
)
async def test_node_runs_without_usable_snapshots(tmp_path, fsm, message):
    async with single_node(tmp_path, fsm) as raft:
        with pytest.raises(RaftError, match=message):
            await raft.snapshot()
        await raft.apply(b"next")


async def test_node_without_apply_leads_but_rejects_commands(tmp_path, caplog):
    async with single_node(tmp_path, object()) as raft:
        assert "no apply method" in caplog.text
        with pytest.raises(TypeError, match="no apply method"):
            await raft.apply(b"x")
        await raft.barrier()


class Live(Journal):
    """Its view is the state machine itself, and blocks until ``may_read`` is set."""

    def __init__(self):
        super().__init__()
        self.is_read, self.may_read = threading.Event(), threading.Event()
        self.seen = None

    def snapshot(self):
        return self

    def read(self):
        self.is_read.set()
        self.may_read.wait(WAIT_TIMEOUT)
        self.seen = list(self.commands)

    def persist(self, sink):
        self.read()
        super().snapshot().persist(sink)


async def apply_while_read(raft, fsm):
    """Commits a command while the view is in use, and returns once it is applied."""
    await until(fsm.is_read.is_set)
    index = raft.last_index + 1
    applying = asyncio.ensure_future(raft.apply(b"later"))
    await until(lambda: raft.commit_index >= index)
    await asyncio.wait([applying], timeout=0.1)
    fsm.may_read.set()
    await applying


@pytest.mark.parametrize("on_loop", [False, True])
@pytest.mark.parametrize("wrap", [lambda fsm: fsm, Deduplicated], ids=["plain", "deduplicated"])
async def test_commands_wait_for_a_snapshot_of_the_live_state(tmp_path, wrap, on_loop):
    fsm, restarted = Live(), Live()
    async with single_node(tmp_path, wrap(fsm), apply_on_loop=on_loop) as raft:
        await raft.apply(b"first", b"id")
        await asyncio.gather(raft.snapshot(), apply_while_read(raft, fsm))
    async with single_node(tmp_path, wrap(restarted)):
        assert restarted.commands == [b"first", b"later"]


@pytest.mark.parametrize("wrap", [lambda fsm: fsm, Deduplicated], ids=["plain", "deduplicated"])
async def test_commands_wait_for_a_comparison_of_the_live_state(tmp_path, wrap):
    fsm = Live()
    async with single_node(tmp_path, wrap(fsm)) as raft:
        digester = Digester(raft.internal.runner, lambda view: view.read() or ())
        raft.internal.runner.on_round_entry = lambda entry: digester.start(Digest(entry))
        await asyncio.gather(raft.internal.append_round_entry(), apply_while_read(raft, fsm))
        await digester.close()
    assert (fsm.seen, fsm.commands) == ([], [b"later"])


class LiveDatabase(Live, DiskFSM):
    mark = ""

    def open(self, directory):
        return self.mark

    def apply_batch(self, entries, mark):
        self.mark = mark
        return [self.apply(each) for each in entries]

    def restore(self, source, mark):
        self.mark = mark

    def release(self):
        pass

    close = release


async def test_commands_wait_for_a_snapshot_of_a_live_database(tmp_path):
    fsm = LiveDatabase()
    async with single_node(tmp_path, fsm) as raft, asyncio.timeout(WAIT_TIMEOUT):
        await asyncio.gather(raft.snapshot(), apply_while_read(raft, fsm))
    assert (fsm.seen, fsm.commands) == ([], [b"later"])


async def test_commands_continue_after_a_failed_snapshot_of_the_live_state(tmp_path):
    async with single_node(tmp_path, journal(snapshot=lambda self: self, persist=lambda *_: 1 / 0)) as raft:
        with pytest.raises(RaftError, match="ZeroDivisionError"):
            await raft.snapshot()
        assert await asyncio.wait_for(raft.apply(b"next"), WAIT_TIMEOUT)


async def test_unrelated_snapshot_time_is_ignored(tmp_path):
    async with single_node(tmp_path, journal(snapshot_time=None)) as raft:
        assert await raft.snapshot()
