"""One ``add_service`` registers several services whose methods have the same names."""

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from grpc_lite.server.engines import ENGINES
from tests.parity.servers import KINDS, NAME, Stub, call, register, two_nodes

USERS = "parity.v1.Users"


class Servicer:
    def __init__(self, raft, name):
        self._raft, self._name = raft, name

    async def Call(self, request, context):
        await self._raft.read_index()
        if request.value == "fail":
            await context.abort(grpc.StatusCode.NOT_FOUND, self._name)
        return StringValue(value=self._name)

    async def Collect(self, requests, context):
        return [response async for response in self.Chat(requests, context)][-1]

    async def List(self, request, context):
        yield await self.Call(request, context)

    async def Chat(self, requests, context):
        async for request in requests:
            yield await self.Call(request, context)


class UsersStub:
    def __init__(self, channel):
        for method, kind in KINDS.items():
            make = getattr(channel, kind)
            setattr(self, method, make(f"/{USERS}/{method}", StringValue.SerializeToString, StringValue.FromString))


class BothStub:
    def __init__(self, channel):
        Stub.__init__(self, channel)
        UsersStub.__init__(self, channel)


class Observer(grpc.aio.ServerInterceptor):
    def __init__(self):
        self.seen = []

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)

        async def observe(request, context):
            response = await handler.unary_unary(request, context)
            self.seen.append((details.method, response and response.value))
            return response

        return handler._replace(unary_unary=observe) if handler.unary_unary else handler


@pytest.mark.parametrize(
    ("engine", "names", "stub", "is_one_servicer", "on_leader", "on_follower"),
    [
        *((engine, [USERS], UsersStub, False, NAME, None) for engine in ENGINES),
        ("asyncio", ["Users"], UsersStub, False, NAME, None),
        ("asyncio", [USERS], BothStub, False, NAME, "orders"),
        ("asyncio", [NAME], BothStub, False, NAME, "orders"),
        ("asyncio", [USERS, NAME], BothStub, False, NAME, "orders"),
        ("asyncio", [USERS], UsersStub, True, NAME, "orders"),
        ("asyncio", [USERS, NAME], UsersStub, True, USERS, "orders"),
    ],
)
async def test_a_forwarded_call_runs_the_method_that_its_client_called(
    tmp_path, engine, names, stub, is_one_servicer, on_leader, on_follower
):
    observer = Observer()

    def add_both(raft, server):
        orders = Servicer(raft, "orders")
        register(orders, server)
        register(orders if is_one_servicer else Servicer(raft, "users"), server, USERS)

    def add(node):
        node.add_service(names[0], node.raft, add_both, forward=stub, aliases=names[1:], interceptors=[observer])

    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        for method in KINDS:
            assert set((await call(cluster.follower, method))["responses"]) == {"orders"}
            assert (await call(cluster.follower, method, "fail"))["status"] == (grpc.StatusCode.NOT_FOUND, "orders")
    assert observer.seen == [(f"/{on_leader}/Call", "orders"), (f"/{NAME}/Call", on_follower)]


async def test_the_stub_of_a_different_service_gets_a_warning(tmp_path, caplog):
    def add(node):
        node.add_service(NAME, Servicer(node.raft, "orders"), register, forward=UsersStub)

    async with two_nodes(tmp_path, add) as cluster:
        await call(cluster.follower)
    assert f"forwarding /{NAME}/Call to /{USERS}/Call, a different service" in caplog.text
