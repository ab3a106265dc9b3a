"""A client that knows none of the services learns of them by reflection and health, alike on both kinds."""

import asyncio
import re
import subprocess
from pathlib import Path

import grpc
import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from pyraft_lite.admin.secret import write_secret
from pyraft_lite.clients.leader_channel import LeaderChannel
from tests.docs.walk_through import ROOT
from tests.grpc_lite.h2_peer import note_probes
from tests.interop.mixed_cluster import MixedCluster
from tests.support import engines
from tests.support.example_cluster import ExampleCluster

SERVING = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING


def connect(cluster: MixedCluster, name: str) -> grpc.Channel:
    return grpc.insecure_channel(cluster.nodes[name].address, options=(("grpc.enable_http_proxy", 0),))


@pytest.mark.parametrize("name", ["go1", "py1"])
def test_reflection_suffices_to_make_a_call(tmp_path: Path, name: str) -> None:
    with MixedCluster(tmp_path, (name,)) as cluster:
        cluster.form()
        with connect(cluster, name) as channel:
            database = ProtoReflectionDescriptorDatabase(channel)
            assert {"Example", "RaftAdmin", "RaftTransport", "grpc.health.v1.Health"} <= set(database.get_services())
            method = DescriptorPool(database).FindServiceByName("RaftAdmin").methods_by_name["GetConfiguration"]
            call = channel.unary_unary(
                f"/{method.containing_service.full_name}/{method.name}",
                request_serializer=lambda message: message.SerializeToString(),
                response_deserializer=GetMessageClass(method.output_type).FromString,
            )
            response = call(GetMessageClass(method.input_type)(), timeout=10)
            assert [server.id for server in response.servers] == [name]


@pytest.mark.parametrize("names", [("go1", "py1"), ("py1", "go1")], ids="-".join)
def test_health_names_the_leader_and_reports_each_change_at_once(tmp_path: Path, names: tuple[str, str]) -> None:
    leader, other = names
    with MixedCluster(tmp_path, names) as cluster:
        cluster.form()
        with connect(cluster, leader) as first, connect(cluster, other) as second:
            health, others_health = health_pb2_grpc.HealthStub(first), health_pb2_grpc.HealthStub(second)
            everywhere = health_pb2.HealthCheckRequest()
            assert health.Check(everywhere, timeout=10).status == SERVING
            assert others_health.Check(everywhere, timeout=10).status == SERVING
            for service in ("Example", "quis.RaftLeader"):
                request = health_pb2.HealthCheckRequest(service=service)
                assert health.Check(request, timeout=10).status == SERVING
                assert others_health.Check(request, timeout=10).status == NOT_SERVING
            request = health_pb2.HealthCheckRequest(service="quis.RaftLeader")
            loses, gains = health.Watch(request, timeout=60), others_health.Watch(request, timeout=60)
            assert [next(loses).status, next(gains).status] == [SERVING, NOT_SERVING]
            cluster.transfer(other)
            assert [next(loses).status, next(gains).status] == [NOT_SERVING, SERVING]
            with pytest.raises(grpc.RpcError) as error:
                health.Check(health_pb2.HealthCheckRequest(service="no such service"), timeout=10)
            assert error.value.code() is grpc.StatusCode.NOT_FOUND


async def test_a_go_node_keeps_the_connection_of_an_idle_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would disconnect a client that sends three pings within minutes."""
    probes = note_probes(monkeypatch)
    with MixedCluster(tmp_path, ("go1",)) as cluster:
        await asyncio.to_thread(cluster.form)
        async with LeaderChannel(cluster.target) as channel:
            connection = await channel.wait_ready(10)
            for _ in range(6):
                await asyncio.wait_for(probes.get(), 10)
            assert channel.connection() is connection


@pytest.mark.skipif(engines.chosen == "grpcio", reason="It does not support TLS.")
def test_grpcurl_uses_the_secret_as_documented_also_during_a_rotation(tmp_path, monkeypatch):
    [command] = re.findall(r"`(grpcurl -cacert .+?)`", (ROOT / "docs/operations/security.md").read_text())
    for name in "raft.secret", "new.secret":
        write_secret(tmp_path / name)
    old, new = ((tmp_path / name).read_text() for name in ("raft.secret", "new.secret"))
    monkeypatch.setenv("RAFT_TLS_SECRET", old)
    with ExampleCluster(tmp_path, ["nodeA"]) as cluster:
        cluster.form()
        arguments = command.replace("localhost:50051", cluster.addresses).split()[1:]
        for content in old, old + new:
            (tmp_path / "raft.secret").write_text(content)
            listed = subprocess.check_output([ROOT / "build/interop/bin/grpcurl", *arguments], cwd=tmp_path, timeout=60)
            assert b"Example" in listed.split()
