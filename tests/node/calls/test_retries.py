"""The status and trailers of each kind of failed call, through real calls. ``retries.txt`` has the expected table."""

import asyncio
from functools import partial
from itertools import product
from pathlib import Path

import grpc
import pytest
from grpc import StatusCode

from grpc_lite.client.channel import Channel
from grpc_lite.server.handlers import behaviour_of, handler_like
from grpc_lite.status import NO_RETRY, NOTHING_WRITTEN
from pyraft_lite import CallError, Deduplicated
from pyraft_lite.core import errors
from pyraft_lite.node.calls.failures import PreconditionError
from raftexample.application import WordTracker, encode_word
from tests.parity.servers import NAME, Stub, register, start, two_nodes

TABLE = Path(__file__).with_name("retries.txt")

ERRORS = {
    "follower": errors.NotLeaderError,
    "lost": errors.LeadershipLostError,
    "shutdown": errors.ShutdownError,
    "overload": lambda: errors.OverloadedError("busy"),
    "partial": lambda: errors.with_unknown_effect(errors.OverloadedError("busy")),
    "full": lambda: errors.DiskFullError("a"),
    "failed": lambda: errors.CommandFailedError("KeyError", "a"),
    "UNAVAIL": lambda: CallError(StatusCode.UNAVAILABLE, "nested"),
    "CANCEL": lambda: CallError(StatusCode.CANCELLED, "nested"),
    "EXHAUST": lambda: CallError(StatusCode.RESOURCE_EXHAUSTED, "nested"),
    "pushback": lambda: CallError(StatusCode.ABORTED, "nested", trailing_metadata=grpc.aio.Metadata(NO_RETRY)),
    "value": lambda: ValueError("bad"),
    "precond": lambda: PreconditionError("violated"),
    "bug": KeyError,
    "cancel": asyncio.CancelledError,
}

METHODS = "Call", "List"

LISTINGS = {
    "unlisted": {},
    "repeatable": {"repeatable": METHODS},
    "listed": {"unrepeatable": METHODS},
    "says-yes": {"unrepeatable": dict.fromkeys(METHODS, lambda request, error: True)},
    "says-no": {"unrepeatable": dict.fromkeys(METHODS, lambda request, error: False)},
}

PLACES = "method", "inner", "before", "after"
SITUATIONS = "follower", "leader", "with-id", "written"


async def act(raft, context, *places):
    """Fails at one of these places, if the metadata says so."""
    wanted = dict(context.invocation_metadata())
    is_place = wanted["place"] in places
    if wanted["situation"] in ("with-id", "written") and ("method" in places or (is_place and "before" in places)):
        await raft.apply(encode_word("word"), b"id" if wanted["situation"] == "with-id" else b"")
    if is_place:
        raise ERRORS[wanted["error"]]()


class Failing:
    def __init__(self, raft):
        self.raft = raft

    async def Call(self, request, context):
        await act(self.raft, context, "method", "inner")
        return request

    async def List(self, request, context):
        await self.Call(request, context)


class Around(grpc.aio.ServerInterceptor):
    def __init__(self, raft):
        self.raft = raft

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)

        async def around(request, context):
            await act(self.raft, context, "before")
            response = await behaviour_of(handler)(request, context)
            await act(self.raft, context, "after")
            return response

        return handler_like(handler, around, handler.request_deserializer, handler.response_serializer)


def service_name(listing, has_interceptor):
    return f"{listing.replace('-', '_')}.{'Intercepted' if has_interceptor else 'Plain'}"


def add_services(node):
    for listing, has_interceptor in product(LISTINGS, (False, True)):
        name = service_name(listing, has_interceptor)
        node.add_service(
            name,
            Failing(node.raft),
            partial(register, name=name),
            **LISTINGS[listing],
            reason_for=lambda error: type(error).__name__,
            interceptors=[Around(node.raft)] if has_interceptor else None,
        )


async def outcome(channel, method, place, situation, listing, error):
    """Returns a cell of the table."""
    make = channel.unary_unary if method == "Call" else channel.unary_stream
    path = f"/{service_name(listing, place != 'method')}/{method}"
    call = make(path)(b"", metadata=(("place", place), ("situation", situation), ("error", error)), timeout=60)
    with pytest.raises(CallError) as caught:
        await (call if method == "Call" else call.read())
    if error not in ("bug", "cancel"):
        raised = ERRORS[error]()
        assert caught.value.details() == (raised.details() if isinstance(raised, CallError) else str(raised))
        assert caught.value.reason == type(raised).__name__
    trailers = list(caught.value.trailing_metadata())
    return caught.value.code().name[:7] + "!" * trailers.count(NO_RETRY) + "+" * trailers.count(NOTHING_WRITTEN)


async def test_each_failure_has_its_recorded_outcome_wherever_it_happens(tmp_path):
    header, *rows = (line.split() for line in TABLE.read_text().splitlines() if line and not line.startswith("#"))
    assert header[2:] == list(ERRORS)
    table = {(situation, listing): cells for situation, listing, *cells in rows}
    async with two_nodes(tmp_path, add_services, new_fsm=lambda: Deduplicated(WordTracker())) as cluster:
        for case in product(METHODS, PLACES, SITUATIONS, LISTINGS):
            _, place, situation, listing = case
            if place == "before" and listing.startswith("says"):  # The function needs the method's request.
                listing = "listed"
            address = cluster.follower if situation == "follower" else cluster.leader
            if place != "before" and listing in ("listed", "says-yes"):
                if situation == "follower":  # It does not start the method, as test_unrepeatable.py shows.
                    continue
                situation = "written"
            async with Channel(address) as channel:
                cells = [await outcome(channel, *case, error) for error in ERRORS]
            assert cells == table[situation, listing], case


@pytest.mark.parametrize(("listing", "code"), [("unlisted", StatusCode.UNAVAILABLE), ("listed", StatusCode.UNKNOWN)])
async def test_the_removal_of_its_node_ends_a_stream(tmp_path, listing, code):
    class Endless:
        Call = Failing.Call

        async def List(self, request, context):
            yield request
            await asyncio.Event().wait()

    def add(node):
        node.add_service(NAME, Endless(), register, forward=Stub, **LISTINGS[listing])

    async with two_nodes(tmp_path, add, stop_grace=0.1) as cluster, Channel(cluster.follower) as channel:
        call = start(channel, "List", "first", timeout=60)
        assert (await call.read()).value == "first"
        await cluster.nodes[0].raft.remove_server("b")
        assert (await call.code(), await call.details()) == (code, errors.NotLeaderError.message)
        assert NO_RETRY not in await call.trailing_metadata()
