"""A node refuses the writes that a retry could repeat, and tells the client what a failed attempt has written."""

import asyncio
import os
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpc import StatusCode

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES
from grpc_lite.status import NO_RETRY, NOTHING_WRITTEN
from pyraft_lite import CallError, Deduplicated, LeadershipLostError, NotLeaderError, request_id
from pyraft_lite.clients.retry_header import RETRY_HEADER
from pyraft_lite.node.calls.retries import Declarations
from pyraft_lite.node.calls.served_call import Call, ServedMethod
from pyraft_lite.sqlite import SqliteFSM
from tests.parity.servers import NAME, Stub, call, new_node, register, two_nodes
from tests.runtime.raft_cluster import Journal
from tests.support.timing import until

ID = ("raft-request-id", "0123456789abcdef")


class Store(SqliteFSM):
    migrations = ("CREATE TABLE items (item)",)

    def execute(self, db, entry):
        insert(db, entry.data)


def insert(db, item):
    db.execute("INSERT INTO items VALUES (?)", [item])


def count(db):
    return db.execute("SELECT count(*) FROM items").fetchone()[0]


@asynccontextmanager
async def serving(tmp_path, act, new_fsm=Store, engine=ENGINES[0], **keywords):
    """Yields two nodes whose methods call ``act(node, context)`` for each request, and the store of the leader."""
    stores = []

    class Service:
        def __init__(self, node):
            self.node = SimpleNamespace(raft=node.raft, store=stores[node.raft.id == "b"])

        async def Call(self, request, context):
            await act(self.node, context)
            return request

        async def Chat(self, requests, context):
            async for request in requests:
                yield await self.Call(request, context)

    def add(node):
        node.add_service(NAME, Service(node), register, forward=Stub, **keywords)

    def create():
        stores.append(new_fsm())
        return stores[-1]

    async with two_nodes(tmp_path, add, new_fsm=create, grpc_engine=engine) as cluster:
        cluster.store = stores[0]
        yield cluster


WRITES = {
    "transaction": lambda node, key=b"": node.store.transaction(insert, b"item", request_id=key),
    "submit": lambda node, key=b"": node.store.submit(b"item", key),
    "apply": lambda node, key=b"": node.raft.apply(b"item", key),
    "apply_all": lambda node: node.raft.apply_all([b"item"]),
    "thread": lambda node: asyncio.to_thread(asyncio.run, node.store.submit(b"item")),
}


# -- calls with the retry header -------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("write", WRITES)
async def test_a_doubtful_retry_cannot_write_without_an_id(tmp_path, write, engine):
    async with serving(tmp_path, lambda node, _: WRITES[write](node), engine=engine) as cluster:
        for address in (cluster.leader, cluster.follower):
            code, details = (await call(address, metadata=[RETRY_HEADER, ID]))["status"]
            assert code is StatusCode.UNKNOWN
            assert "request_id(context)" in details
            assert "repeatable" in details
        assert await cluster.store.read(count) == 0
        assert (await call(cluster.follower))["raised"] is None
        assert await cluster.store.read(count) == 1


@pytest.mark.parametrize("write", ["transaction", "submit", "apply"])
async def test_a_doubtful_retry_writes_with_an_id_after_a_lookup(tmp_path, write):
    async def act(node, context):
        await node.store.transaction(count)
        await WRITES[write](node, request_id(context))

    async with serving(tmp_path, act) as cluster:
        for _ in range(2):
            assert (await call(cluster.follower, metadata=[RETRY_HEADER, ID]))["raised"] is None
        assert await cluster.store.read(count) == 1


@pytest.mark.parametrize(
    ("keywords", "rows"),
    [
        ({"repeatable": ["Call"]}, 1),
        ({"repeatable": ["Chat"]}, 0),
        ({"unrepeatable": ["Call"]}, 0),
        ({"unrepeatable": {"Call": lambda request, error: request.value != "succeed"}}, 1),
        ({"unrepeatable": {"Call": lambda request, error: not error.had_no_effect}}, 0),
        ({"unrepeatable": {"Call": lambda request, error: 1 / 0}}, 0),
    ],
)
async def test_the_application_can_allow_the_write_of_a_doubtful_retry(tmp_path, keywords, rows):
    async with serving(tmp_path, lambda node, _: WRITES["transaction"](node), **keywords) as cluster:
        await call(cluster.leader, metadata=[RETRY_HEADER])
        assert await cluster.store.read(count) == rows


@pytest.mark.parametrize("engine", ENGINES)
async def test_the_header_covers_the_cleanup_after_an_abort_but_not_a_worker_that_outlives_the_call(tmp_path, engine):
    call_is_over, workers = asyncio.Event(), []

    async def work(node):
        await call_is_over.wait()
        await node.store.submit(b"worker")

    async def act(node, context):
        workers.append(asyncio.create_task(work(node)))
        try:
            await context.abort(StatusCode.NOT_FOUND, "gone")
        finally:
            try:
                await node.store.submit(b"cleanup")
            finally:
                asyncio.get_running_loop().call_later(0.1, call_is_over.set)

    async with serving(tmp_path, act, engine=engine) as cluster:
        await call(cluster.leader, metadata=[RETRY_HEADER])
        await asyncio.gather(*workers)
        assert await cluster.store.query("SELECT item FROM items") == [(b"worker",)]


@pytest.mark.parametrize("keywords", [{"repeatable": ["Cal"]}, {"repeatable": ["Call"], "unrepeatable": ["Call"]}])
async def test_a_wrong_name_in_repeatable_is_rejected(tmp_path, keywords):
    async with new_node(tmp_path / "a") as node:
        with pytest.raises(ValueError, match=r"repeatable.*'?Cal"):
            node.add_service(NAME, SimpleNamespace(Call=print), register, **keywords)


# -- trailers --------------------------------------------------------------------------------------------------------


async def abort(context, trailers):
    await context.abort(StatusCode.UNAVAILABLE, "busy", trailers)


async def set_code(context, trailers):
    context.set_code(StatusCode.UNAVAILABLE)
    context.set_trailing_metadata(trailers)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("fail", [abort, set_code])
async def test_the_trailers_describe_this_call_even_if_the_method_copies_others(tmp_path, fail, engine):
    async def act(node, context):
        await node.store.transaction(count)
        if (key := dict(context.invocation_metadata()).get("write")) is not None:
            await WRITES["transaction"](node, key.encode())
        await fail(context, (("own", "1"), NOTHING_WRITTEN))

    cases = ([], [NOTHING_WRITTEN]), ([("write", "")], [NO_RETRY]), ([("write", "key")], [])
    async with serving(tmp_path, act, engine=engine) as cluster:
        for metadata, added in cases:
            async with Channel(cluster.follower if added else cluster.leader) as channel:
                with pytest.raises(CallError) as caught:
                    await Stub(channel).Call(StringValue(), metadata=metadata)
            assert caught.value.code() is StatusCode.UNAVAILABLE
            assert sorted(caught.value.trailing_metadata()) == sorted([("own", "1"), *added])


PAUSE = (NO_RETRY[0], "50")


async def lose_leadership(context, trailers):
    context.set_trailing_metadata(trailers)
    raise LeadershipLostError


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(
    ("fail", "key", "own", "expected"),
    [
        (abort, b"", (PAUSE,), NO_RETRY),
        (set_code, b"", (PAUSE, NO_RETRY, NO_RETRY), NO_RETRY),
        (lose_leadership, b"", (PAUSE,), NO_RETRY),
        (abort, b"key", (PAUSE, NO_RETRY), NO_RETRY),
        (abort, b"key", (PAUSE,), PAUSE),
    ],
)
@pytest.mark.essential
async def test_no_retry_replaces_the_pushback_of_a_method(tmp_path, fail, key, own, expected, engine):
    async def act(node, context):
        await WRITES["transaction"](node, key and key + os.urandom(8))
        await fail(context, own)

    async with serving(tmp_path, act, engine=engine) as cluster:
        for address in cluster.leader, cluster.follower:
            async with Channel(address) as channel:  # grpcio would show only the last value.
                with pytest.raises(CallError) as caught:
                    await Stub(channel).Call(StringValue())
            assert [*caught.value.trailing_metadata()] == [expected]


@pytest.mark.parametrize(
    ("keywords", "lines"), [({}, 1), ({"repeatable": ["Call"]}, 0), ({"unrepeatable": ["Call"]}, 0)]
)
async def test_the_log_names_the_remedy_for_a_call_that_cannot_be_retried(tmp_path, caplog, keywords, lines):
    async def act(node, context):
        await WRITES["transaction"](node)
        await abort(context, ())

    async with serving(tmp_path, act, **keywords) as cluster:
        for _ in range(2):
            await call(cluster.follower)
    assert caplog.text.count("Call has failed after a write without a request id") == lines


async def test_a_command_from_the_callback_of_a_proposal_counts_for_its_call(tmp_path):
    async def act(node, context):
        done = asyncio.get_running_loop().create_future()
        node.raft.propose(b"first", lambda _: node.raft.propose(b"second", done.set_result), b"key")
        await done
        await abort(context, ())

    async with serving(tmp_path, act) as cluster:
        assert (await call(cluster.leader))["trailers"] == [NO_RETRY]


@pytest.mark.parametrize("function", [count, lambda db: insert(db, b"late")], ids=["lookup", "write"])
async def test_a_transaction_that_is_cancelled_in_its_trial_writes_nothing(tmp_path, function):
    has_started, may_finish = threading.Event(), threading.Event()

    def slowly(db):
        has_started.set()
        may_finish.wait()
        function(db)

    async def act(node, context):
        task = asyncio.create_task(node.store.transaction(slowly))
        await asyncio.to_thread(has_started.wait)
        task.cancel()
        await asyncio.wait([task])
        may_finish.set()
        await abort(context, ())

    async with serving(tmp_path, act) as cluster:
        assert (await call(cluster.leader))["trailers"] == [NOTHING_WRITTEN]
        assert await cluster.store.transaction(count) == 0


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_call_beyond_the_limit_has_written_nothing(tmp_path, engine):
    started, release = asyncio.Event(), asyncio.Event()

    async def act(node, context):
        started.set()
        await release.wait()

    async with serving(tmp_path, act, engine=engine, calls=1) as cluster:
        first = asyncio.create_task(call(cluster.leader))
        await started.wait()
        refused = await call(cluster.leader)
        release.set()
        await first
    assert refused["raised"] is StatusCode.RESOURCE_EXHAUSTED
    assert NOTHING_WRITTEN in refused["trailers"]


async def test_a_follower_does_not_vouch_for_a_forwarded_call_that_has_broken_off(tmp_path):
    connections = []

    async def act(node, context):
        await WRITES["transaction"](node)
        connections.append(context._connection)
        await asyncio.Event().wait()

    async with serving(tmp_path, act) as cluster:
        broken_off = asyncio.create_task(call(cluster.follower))
        await until(lambda: connections)
        connections[0]._transport.abort()
        assert ((await broken_off)["raised"], broken_off.result()["trailers"]) == (StatusCode.UNAVAILABLE, [])


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("via", ["leader", "follower"])
@pytest.mark.parametrize(
    ("last", "code", "trailer"),
    [(NotLeaderError, StatusCode.UNAVAILABLE, NOTHING_WRITTEN), (LeadershipLostError, StatusCode.UNKNOWN, NO_RETRY)],
)
async def test_only_the_unanswered_writes_of_a_stream_count(tmp_path, last, code, trailer, via, engine):
    async def act(node, context):
        rows = await node.store.read(count)
        if rows < 2 or last is LeadershipLostError:
            await WRITES["transaction"](node)
        if rows == 2:
            raise last

    async with serving(tmp_path, act, engine=engine) as cluster, Channel(getattr(cluster, via)) as channel:
        stream = Stub(channel).Chat(iter([StringValue()] * 3))
        assert (await stream.read(), await stream.read()) == (StringValue(), StringValue())
        assert (await stream.code(), list(await stream.trailing_metadata())) == (code, [trailer])


@pytest.mark.parametrize("read", [lambda requests, _: anext(requests), lambda _, context: context.read()])
async def test_a_pipelined_write_counts_until_its_own_request_is_answered(tmp_path, read):
    class ReadsAhead:
        def __init__(self, raft):
            self.raft = raft

        async def Chat(self, requests, context):
            first = await read(requests, context)
            await read(requests, context)
            await self.raft.apply(b"second")
            yield first
            raise NotLeaderError

    def add(node):
        node.add_service(NAME, ReadsAhead(node.raft), register)

    async with two_nodes(tmp_path, add, new_fsm=Journal) as cluster:
        assert (await call(cluster.leader, "Chat"))["raised"] is StatusCode.UNKNOWN


async def test_a_stream_of_batches_that_are_all_rejected_has_written_nothing(tmp_path):
    class Rejected:
        def __init__(self, raft):
            self.raft = raft

        async def Chat(self, requests, context):
            async def batches():
                self.raft._core.role.transfer.target = self.raft.configuration.get("b")
                while True:  # Each turn of the event loop proposes a further one.
                    yield [b"command"]
                    await asyncio.sleep(0)

            try:
                async for _ in self.raft.apply_stream(batches()):
                    yield StringValue()
            finally:
                self.raft._core.role.transfer.target = None

    def add(node):
        node.add_service(NAME, Rejected(node.raft), register)

    async with two_nodes(tmp_path, add, new_fsm=Journal) as cluster:
        outcome = await call(cluster.leader, "Chat")
    assert (outcome["raised"], outcome["trailers"]) == (StatusCode.UNAVAILABLE, [NOTHING_WRITTEN])


# -- one id for two writes -------------------------------------------------------------------------------------------

deduplicating = pytest.mark.parametrize("new_fsm", [Store, lambda: Deduplicated(Journal())], ids=["sqlite", "memory"])


@deduplicating
@pytest.mark.parametrize("is_concurrent", [False, True])
async def test_a_second_different_command_with_the_id_of_its_call_fails(tmp_path, new_fsm, is_concurrent):
    async def act(node, context):
        debit, credit = (node.raft.apply(each, request_id(context, prefix=b"a/")) for each in (b"debit", b"credit"))
        await (asyncio.gather(debit, credit) if is_concurrent else debit)
        if not is_concurrent:
            await credit

    async with serving(tmp_path, act, new_fsm) as cluster:
        code, details = (await call(cluster.leader, metadata=[ID]))["status"]
    assert code is StatusCode.UNKNOWN
    assert "already used its request id for a different write" in details


@deduplicating
async def test_a_command_that_has_timed_out_may_be_sent_again_with_a_new_stamp(tmp_path, new_fsm):
    async def act(node, context):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await node.raft.apply(b"1", request_id(context))
        await node.raft.apply(b"2", request_id(context))

    async with serving(tmp_path, act, new_fsm) as cluster:
        assert (await call(cluster.leader, metadata=[ID]))["raised"] is None


@deduplicating
async def test_the_warning_about_a_missing_id_names_the_method(tmp_path, new_fsm, caplog):
    async def act(node, context):
        await node.raft.apply(b"pay", request_id(context, required=False) + b"/pay")

    async with serving(tmp_path, act, new_fsm) as cluster:
        await call(cluster.leader)
    assert "Call got no request id" in caplog.text


@deduplicating
async def test_a_call_may_repeat_a_command_or_a_key_of_its_own(tmp_path, new_fsm):
    async def act(node, context):
        for stamp in (b"1", b"2"):
            await node.raft.apply(b"same", request_id(context))
            await node.raft.apply(stamp, b"event")

    async with serving(tmp_path, act, new_fsm) as cluster:
        assert (await call(cluster.leader, metadata=[ID]))["raised"] is None


async def test_a_short_id_that_occurs_in_a_key_of_the_program_is_ignored(tmp_path):
    async def act(node, context):
        for stamp in (b"1", b"2"):
            await node.store.submit(stamp, b"event-17")

    async with serving(tmp_path, act) as cluster:
        assert (await call(cluster.leader, metadata=[(ID[0], "17")]))["raised"] is None


# -- a state machine without the wrapper -----------------------------------------------------------------------------


class OwnIds(Journal):
    deduplicates = True

    def __init__(self):
        super().__init__()
        self.results = {}

    def apply(self, entry):
        if entry.extensions not in self.results:
            self.results[entry.extensions] = super().apply(entry)
        return self.results[entry.extensions]


@pytest.mark.parametrize("prefix", [b"", b"tenant/"])
async def test_a_state_machine_that_ignores_ids_cannot_be_given_one(tmp_path, prefix):
    async def act(node, context):
        await node.raft.apply(b"pay", request_id(context, prefix=prefix))

    async with serving(tmp_path, act, Journal) as cluster:
        code, details = (await call(cluster.leader, metadata=[ID]))["status"]
        await cluster.nodes[0].raft.barrier()
    assert (code, cluster.store.commands) == (StatusCode.UNKNOWN, [])
    assert "Deduplicated(fsm)" in details
    assert "deduplicates = True" in details


async def test_a_repeatable_method_may_pass_its_id_to_any_state_machine(tmp_path):
    async def act(node, context):
        await node.raft.apply(b"put", request_id(context))

    async with serving(tmp_path, act, Journal, repeatable=["Call"]) as cluster:
        assert (await call(cluster.leader, metadata=[ID]))["raised"] is None
    assert cluster.store.commands == [b"put"]


async def test_other_extensions_do_not_let_a_doubtful_retry_write(tmp_path):
    async with serving(tmp_path, lambda node, _: node.raft.apply(b"pay", b"trace"), Journal) as cluster:
        assert (await call(cluster.leader, metadata=[ID]))["raised"] is None
        assert (await call(cluster.leader, metadata=[ID, RETRY_HEADER]))["raised"] is StatusCode.UNKNOWN
    assert cluster.store.commands == [b"pay"]


async def test_a_state_machine_can_declare_that_it_deduplicates(tmp_path):
    async with serving(tmp_path, lambda node, context: node.raft.apply(b"pay", request_id(context)), OwnIds) as cluster:
        for metadata in [ID], [ID, RETRY_HEADER]:
            assert (await call(cluster.follower, metadata=metadata))["raised"] is None
    assert cluster.store.commands == [b"pay"]


def test_a_task_may_write_after_the_context_of_its_call_is_freed():
    class Context:
        has_ended = False

        def metadata_value(self, name):
            return RETRY_HEADER[1]

    attempt = Call(ServedMethod("Call", None, Declarations(), {}, False), context := Context())
    assert attempt.refuses_writes_without_id()
    del context
    assert not attempt.refuses_writes_without_id()
