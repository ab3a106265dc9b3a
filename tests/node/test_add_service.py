"""What ``Node.add_service`` adds to ``grpc.aio``, and how it treats mistakes. ``tests/parity`` has the common part."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpc import StatusCode
from grpc_health.v1 import health
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub, add_HealthServicer_to_server
from grpc_interceptor import AsyncServerInterceptor, ExceptionToStatusInterceptor

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES
from pyraft_lite import CallError, LeaderChannel, Security, node_program
from raftexample.pb.example_pb2_grpc import ExampleServicer, add_ExampleServicer_to_server
from tests.parity.servers import KINDS, NAME, Stub, call, new_node, register, start, two_nodes
from tests.parity.servicers import Generators, Token
from tests.support.certificates import Authority
from tests.support.timing import until

on_both_engines = pytest.mark.parametrize("engine", ENGINES)


def adding(kind=Generators, name=NAME, **keywords):
    return lambda node: node.add_service(name, kind(node.raft), register, **keywords)


def acting(act):
    return type("Servicer", (Generators,), {"act": act})


def security_of(authority):
    return Security(tls=authority.tls("node", "127.0.0.1"), mode="require", peer_names=frozenset({"node"}))


@pytest.mark.parametrize("peers_only", [["Call"], "Call"])
async def test_a_short_name_keeps_health_limits_and_authorization(tmp_path, caplog, peers_only):
    authority = Authority(tmp_path)
    add = adding(name="Service", peers_only=peers_only, streams=0)
    async with (
        two_nodes(tmp_path, add, security=security_of(authority)) as cluster,
        Channel(cluster.leader, authority.tls("client")) as channel,
    ):
        for name in ("Service", NAME):
            health = await HealthStub(channel).Check(HealthCheckRequest(service=name))
            assert health.status == HealthCheckResponse.SERVING
        assert await start(channel, "Call", "succeed").code() is StatusCode.PERMISSION_DENIED
        assert await start(channel, "List", "succeed").code() is StatusCode.RESOURCE_EXHAUSTED
    assert f"got the name Service, but the servicer is registered as {NAME}" in caplog.text


@pytest.mark.parametrize(
    ("keywords", "error", "text"),
    [
        ({"forward": True}, TypeError, "forward is True: pass the generated stub class, as in forward=ServiceStub"),
        ({"forward": ExampleServicer}, TypeError, "pass the generated stub class"),
        ({"peers_only": ["call"]}, ValueError, f"peers_only lists 'call', which is not a method of {NAME}"),
        ({"peers_only": [f"/{NAME}/Call"]}, ValueError, "without the service"),
        ({"unrepeatable": ["Cal"]}, ValueError, "unrepeatable lists 'Cal'"),
        ({"interceptors": Token()}, TypeError, "want a list"),
        ({"interceptors": [Token]}, TypeError, "want an instance"),
        ({"interceptors": [ExceptionToStatusInterceptor()]}, TypeError, "grpc.aio.ServerInterceptor"),
        ({"calls": "10"}, TypeError, "calls='10'"),
    ],
)
async def test_harmful_arguments_are_rejected(tmp_path, keywords, error, text):
    async with new_node(tmp_path / "a", security=security_of(Authority(tmp_path))) as node:
        with pytest.raises(error, match=text):
            adding(**keywords)(node)


async def test_arguments_without_an_effect_cause_a_warning(tmp_path, caplog):
    async with two_nodes(tmp_path, adding(peers_only=["Old"], forward=False)) as cluster:
        assert (await call(cluster.leader))["responses"] == ["edited succeed"]
        assert (await call(cluster.follower))["raised"] is StatusCode.UNAVAILABLE
    assert "peers_only lists 'Old'" in caplog.text


async def test_the_placeholders_of_generated_code_cause_no_warning(tmp_path, caplog):
    async with new_node(tmp_path) as node:
        caplog.clear()
        node.add_service("Example", ExampleServicer(), add_ExampleServicer_to_server, unrepeatable="AddWord")
        assert not caplog.records


async def test_a_service_cannot_be_added_before_the_node_is_entered(tmp_path):
    with pytest.raises(RuntimeError, match="async with"):
        new_node(tmp_path).add_service(NAME, Generators(), register)


@on_both_engines
async def test_a_plain_method_works_only_if_it_returns_a_coroutine(tmp_path, caplog, engine):
    class Plain(Generators):
        def Call(self, request, context):
            return request

        def List(self, request, context):
            yield request

        def Collect(self, requests, context):
            return super().Collect(requests, context)

    async with two_nodes(tmp_path, adding(Plain), grpc_engine=engine) as cluster:
        assert f"{NAME}/Call is a plain function" in caplog.text
        for method in ("Call", "List"):
            assert "define it with async def" in (await call(cluster.leader, method))["status"][1]
        assert (await call(cluster.leader, "Collect"))["responses"] == ["edited succeed"]


@pytest.mark.parametrize("keywords", [{}, {"forward": Stub}])
async def test_assigning_a_code_fails_the_call(tmp_path, keywords):
    async def act(self, request, context):
        context.code = StatusCode.NOT_FOUND
        return request

    async with two_nodes(tmp_path, adding(acting(act), **keywords)) as cluster:
        for method in ("Call", "List"):
            outcome = await call(cluster.follower, method)
            assert outcome["status"][0] is StatusCode.UNKNOWN


@on_both_engines
@pytest.mark.parametrize(("status", "code"), [((5, "gone"), "NOT_FOUND"), ((StatusCode.ABORTED, OSError()), "UNKNOWN")])
async def test_a_status_of_the_wrong_types_finishes_the_call(tmp_path, engine, status, code):
    servicer = acting(lambda self, request, context: context.abort(*status))
    async with two_nodes(tmp_path, adding(servicer), grpc_engine=engine) as cluster:
        assert (await call(cluster.leader))["raised"].name == code


async def test_an_exception_after_the_code_ok_is_no_success(tmp_path):
    async def act(self, request, context):
        context.set_code(StatusCode.OK)
        raise KeyError

    async with two_nodes(tmp_path, adding(acting(act))) as cluster:
        assert (await call(cluster.leader, "List"))["raised"] is StatusCode.UNKNOWN


@on_both_engines
async def test_a_generic_handler_chooses_by_the_metadata_of_each_call(tmp_path, engine):
    class ByTenant(grpc.GenericRpcHandler):
        def service(self, details):
            if details.method != f"/{NAME}/Call":
                return None
            response = StringValue(value=dict(details.invocation_metadata)["tenant"]).SerializeToString()
            return grpc.unary_unary_rpc_method_handler(lambda *_: asyncio.sleep(0, response))

    def add(node):
        node.add_service(NAME, ByTenant(), lambda handler, server: server.add_generic_rpc_handlers([handler]))

    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        for tenant in ("north", "south"):
            assert (await call(cluster.leader, metadata=[("tenant", tenant)]))["responses"] == [tenant]
        assert (await call(cluster.leader))["raised"] is StatusCode.UNKNOWN


@on_both_engines
async def test_an_interceptor_that_catches_everything_does_not_prevent_a_retry(tmp_path, engine):
    class CatchAll(AsyncServerInterceptor):
        async def intercept(self, method, request, context, method_name):
            try:
                return await method(request, context)
            except Exception:
                await context.abort(StatusCode.INTERNAL, "oops")

    async with two_nodes(tmp_path, adding(interceptors=[CatchAll()]), grpc_engine=engine) as cluster:
        assert (await call(cluster.follower))["status"] == (StatusCode.UNAVAILABLE, "node is not the leader")


@on_both_engines
async def test_a_call_is_forwarded_if_its_interceptor_needs_the_leader(tmp_path, engine):
    seen = []

    def add(node):
        class Lookup(grpc.aio.ServerInterceptor):
            async def intercept_service(self, continuation, details):
                seen.append((node.raft.id, details.method, "raft-forwarded" in dict(details.invocation_metadata)))
                await node.raft.read_index()
                return await continuation(details)

        adding(forward=Stub, interceptors=[Lookup()])(node)

    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        assert not seen  # The nodes have called each other.
        for method in KINDS:
            direct = await call(cluster.leader, method)
            seen.clear()
            assert await call(cluster.follower, method) == direct
            assert seen == [("b", f"/{NAME}/{method}", False), ("a", f"/{NAME}/{method}", True)]


@on_both_engines
@pytest.mark.parametrize("fails", [False, True])
async def test_a_follower_that_answers_sends_its_own_headers(tmp_path, engine, fails):
    async def act(self, request, context):
        await context.send_initial_metadata([("node", self.raft.id)])
        if fails:
            raise ValueError("invalid")
        return request

    add = adding(acting(act), forward=Stub, interceptors=[Token()])
    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        outcome = await call(cluster.follower, metadata=[("token", "ada")])
    assert outcome["headers"] == [("node", "b")]
    assert outcome["raised"] is (StatusCode.INVALID_ARGUMENT if fails else None)


@on_both_engines
async def test_an_unrepeatable_call_that_the_leader_breaks_off_is_not_retried(tmp_path, engine):
    async def act(self, request, context):
        await self.raft.apply(b"once")
        cluster.nodes[0].stop()
        await asyncio.Event().wait()

    add = adding(acting(act), forward=Stub, unrepeatable=["Call"])
    async with two_nodes(tmp_path, add, grpc_engine=engine) as cluster:
        assert (await call(cluster.follower))["raised"] is StatusCode.UNKNOWN


async def test_a_handwritten_stub_forwards_calls(tmp_path):
    def stub(channel):
        async def with_token(request, timeout, metadata):
            return await Stub(channel).Call(request, timeout=timeout, metadata=(*metadata, ("token", "node")))

        return SimpleNamespace(Call=with_token)

    async def act(self, request, context):
        await self.raft.read_index()
        return StringValue(value=dict(context.invocation_metadata())["token"])

    async with two_nodes(tmp_path, adding(acting(act), forward=stub)) as cluster:
        assert (await call(cluster.follower))["responses"] == ["node"]
        async with Channel(cluster.follower) as channel:
            assert (await start(channel, "Call", "", metadata=[("user", "Zoë".encode())])).value == "node"


async def test_only_the_certificate_of_a_node_can_vouch_for_a_client(tmp_path):
    async def act(self, request, context):
        await self.raft.read_index()
        return StringValue(value=b",".join(context.peer_identities()))

    authority = Authority(tmp_path)
    security = Security(tls=authority.tls("shared", "127.0.0.1"), mode="require", peer_names={"unused"})
    async with two_nodes(tmp_path, adding(acting(act), forward=Stub), security=security) as cluster:
        for name, address in (("shared", cluster.leader), ("ada", cluster.follower)):
            async with Channel(address, authority.tls(name, file="client")) as channel:
                assert (await start(channel, "Call", "", metadata=[("raft-forwarded", "admin")])).value == name


async def test_a_leader_channel_takes_the_tls_of_the_environment(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    for name, value in authority.variables("ada").items():
        monkeypatch.setenv(name, value)
    async with two_nodes(tmp_path, adding(), security=security_of(authority)) as cluster:
        async with LeaderChannel(cluster.leader) as channel:
            assert (await start(channel, "Call", "succeed")).value == "edited succeed"
        async with LeaderChannel(cluster.leader, tls=False) as channel:
            await until(lambda: "TLS" in channel.failure)
            with pytest.raises(CallError) as failed:
                await start(channel, "Call", "succeed", timeout=0.01)
            assert "may require TLS" in str(failed.value.__cause__)
    with pytest.raises(TypeError, match="tls_from_environment"):
        LeaderChannel(cluster.leader, tls="raft.secret")


async def test_a_stream_of_single_commands_names_the_form_of_a_batch(tmp_path):
    class Servicer(Generators):
        def Chat(self, requests, context):
            return self.raft.apply_stream(each.value.encode() async for each in requests)

    async with two_nodes(tmp_path, adding(Servicer)) as cluster:
        assert "yield lists of bytes" in (await call(cluster.leader, "Chat"))["status"][1]


async def test_replacing_a_built_in_service_gets_a_warning(tmp_path, caplog):
    async with new_node(tmp_path / "a") as node:
        adding()(node)
        assert "built-in" not in caplog.text
        node.add_service("health", health.aio.HealthServicer(), add_HealthServicer_to_server)
    assert "replaces the built-in service grpc.health.v1.Health, so clients, which find the leader" in caplog.text


@on_both_engines
@pytest.mark.parametrize(("grace", "expected"), [(timedelta(minutes=1), StatusCode.OK), (0, StatusCode.UNAVAILABLE)])
async def test_a_call_has_the_grace_period_and_then_time_to_clean_up(tmp_path, engine, grace, expected):
    steps = []

    class Slow:
        async def Call(self, request, context):
            steps.append("started")
            try:
                await asyncio.sleep(1.5)
            finally:
                await asyncio.sleep(0.05)
                steps.append("cleaned up")
            return request

    async with new_node(tmp_path / "a", bootstrap=True, grpc_engine=engine, stop_grace=grace) as node:
        node.add_service(NAME, Slow(), register)
        running = asyncio.create_task(node.run())
        await node.is_serving.wait()
        async with Channel(node.raft.me.address) as channel:
            started = start(channel, "Call", "")
            await until(lambda: steps)
            node.stop()
            await running
            assert (await started.code(), steps) == (expected, ["started", "cleaned up"])


@pytest.mark.parametrize(("grace", "error"), [(-1, ValueError), (float("nan"), ValueError), ("5s", TypeError)])
def test_an_invalid_grace_period_is_rejected(tmp_path, grace, error):
    with pytest.raises(error, match=f"stop_grace is {grace!r}, must be"):
        new_node(tmp_path / "a", stop_grace=grace)
    with pytest.raises(error, match="stop_grace"):
        node_program(stop_grace=grace)
