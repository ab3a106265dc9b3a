"""The request ids, aborts and context variables of real calls to a ``SqliteFSM``."""

from functools import partial, wraps
from types import SimpleNamespace

import grpc
import pytest
import sqlalchemy as sa

from pyraft_lite import KeyWatches, request_id
from pyraft_lite.sqlite.orm import OrmFSM
from tests.parity.methods import DENIED, OK, USER
from tests.parity.servers import call
from tests.sqlite.stores import run, script

INSERT = "INSERT INTO parent (name) VALUES (NULL)"
COUNT = "SELECT count(*) FROM parent"
WITH_ID = [("raft-request-id", "0123456789abcdef")]


class Before(grpc.aio.ServerInterceptor):
    def __init__(self, action):
        self._action = action

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)

        async def answer(request, context):
            await self._action(context)
            return await handler.unary_unary(request, context)

        return handler._replace(unary_unary=answer)


async def status_of(cluster, method, metadata=()):
    cluster.method = method
    return (await call(cluster.addresses["a"], metadata=metadata))["status"]


def test_prefix_and_suffix_equal_a_concatenation():
    context = SimpleNamespace(invocation_metadata=lambda: WITH_ID)
    assert request_id(context, prefix=b"ada/", suffix=b"/pay") == b"ada/" + request_id(context) + b"/pay"
    with pytest.raises(TypeError, match="suffix must be bytes, not str"):
        request_id(SimpleNamespace(invocation_metadata=tuple), required=False, suffix="/pay")


async def test_a_missing_id_stays_empty_with_the_keywords_and_is_reported_once_otherwise(cluster, caplog):
    async def right(store, context):
        await store.transaction(run, INSERT, request_id=request_id(context, required=False, suffix=b"/pay"))
        await store.submit(script(INSERT), request_id(context, required=False, prefix=b"ada/"))

    async def wrong(store, context):
        await store.transaction(run, INSERT, request_id=request_id(context, required=False) + b"/pay")

    store = await cluster.form("a")
    for metadata in (), (), WITH_ID, WITH_ID:
        assert await status_of(cluster, right, metadata) == OK
    assert await store.query(COUNT) == [(6,)]
    assert "request id" not in caplog.text
    for _ in range(2):
        assert await status_of(cluster, wrong) == OK
    assert caplog.text.count("Call got no request id") == 1


@pytest.mark.parametrize("first", ["submit", "transaction"])
@pytest.mark.parametrize("second", ["submit", "transaction"])
async def test_a_method_cannot_reuse_the_id_of_an_interceptor(cluster, first, second):
    def write(kind, sql, context):
        if kind == "submit":
            return store.submit(script(sql), request_id(context))
        return store.transaction(run, sql, request_id=request_id(context))

    cluster.interceptors = [Before(partial(write, first, INSERT))]
    store = await cluster.form("a")
    code, details = await status_of(cluster, lambda _, context: write(second, f"{INSERT} -- second", context), WITH_ID)
    assert code is grpc.StatusCode.UNKNOWN
    assert "already used its request id for a different write" in details
    assert await store.query(COUNT) == [(1,)]


async def test_a_key_of_the_program_for_two_different_writes_is_only_reported(cluster, caplog):
    async def method(store, context):
        for sql in (INSERT, f"{INSERT} -- second"):
            await store.submit(script(sql), b"event")

    await cluster.form("a")
    assert await status_of(cluster, method, WITH_ID) == OK
    assert "Call used one request id for two writes" in caplog.text


def decorated(function):
    return wraps(function)(lambda db, sql: function(db, sql))


def check(db, sql):
    return run(db, sql)


FORMS = {
    "plain": lambda function: [function],
    "decorated": lambda function: [decorated(function)],
    "argument": lambda function: [lambda db, inner, sql: inner(db, sql), function],
    "default": lambda function: [lambda db, sql, inner=function: inner(db, sql)],
    "partial": lambda function: [partial(lambda db, sql, inner: inner(db, sql), inner=function)],
}


@pytest.mark.parametrize("form", FORMS)
async def test_only_the_function_that_has_read_may_run_again_with_its_id(cluster, caplog, form):
    async def method(first, store, context):
        await store.transaction(*FORMS[form](first), COUNT, request_id=request_id(context))
        await store.transaction(*FORMS[form](run), INSERT, request_id=request_id(context))

    store = await cluster.form("a")
    assert "already used its request id" in (await status_of(cluster, partial(method, check), WITH_ID))[1]
    assert await status_of(cluster, partial(method, run), WITH_ID) == OK
    assert await store.query(COUNT) == [(1,)]
    assert "two writes" not in caplog.text


async def test_an_abort_in_the_transaction_of_an_interceptor_stops_the_call(cluster):
    def reject(context):
        return store.transaction(lambda db: [run(db, INSERT), context.abort(*DENIED)])

    cluster.interceptors = [Before(reject)]
    store = await cluster.form("a")
    assert await status_of(cluster, lambda store, _: store.transaction(run, INSERT)) == DENIED
    assert await store.query(COUNT) == [(0,)]


async def test_the_sql_of_a_watch_sees_no_callers_variables(cluster):
    store = await cluster.form("a")
    USER.set("ada")
    watches = KeyWatches(cluster.nodes["a"].raft, lambda _: store.read(lambda db: {1: (USER.get(), run(db, COUNT))}))
    values = watches.follow(1)
    assert await anext(values) == ("nobody", [(0,)])
    assert await store.read(lambda db: USER.get()) == "ada"
    await store.transaction(run, INSERT)
    assert await anext(values) == ("nobody", [(1,)])


async def test_a_sessions_listener_sees_the_caller_of_each_read(cluster):
    seen = []

    def select(db):
        with db.session() as session:
            sa.event.listen(session, "do_orm_execute", lambda _: seen.append(USER.get()))
            session.execute(sa.select(1))

    cluster.new_store = OrmFSM
    store = await cluster.form("a")
    for user in "ada", "bob":
        USER.set(user)
        await store.read(select)
    assert seen == ["ada", "bob"]
