"""What clients see of a running cluster, as recorded from the original (tests/data/transcript-C.txt)."""

from collections.abc import Iterator

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from tests.e2e.harness import FLAGS, Cluster, add_word, get_words
from tests.support.example_cluster import ExampleCluster


def follower(cluster: ExampleCluster) -> str:
    leader = cluster.leader()
    return next(name for name in cluster.nodes if name != leader)


@pytest.fixture
def channel(cluster: ExampleCluster) -> Iterator[grpc.Channel]:
    """A channel to the leader."""
    with grpc.insecure_channel(cluster.nodes[cluster.leader()].address) as channel:
        yield channel


def test_a_node_without_a_cluster_refuses_writes(tmp_path):
    with Cluster(tmp_path, names=["nodeA"], flags=FLAGS) as cluster:
        cluster.start("nodeA")
        response = get_words(cluster, "nodeA")
        assert (response.read_at_index, list(response.best_words)) == (0, ["", "", ""])
        with pytest.raises(grpc.RpcError) as refused:
            add_word(cluster, "nodeA", "x")
        assert (refused.value.code(), refused.value.details()) == (
            grpc.StatusCode.UNAVAILABLE,
            "node is not the leader",
        )


def test_a_write_on_a_follower_is_refused_unless_it_forwards(cluster):
    with pytest.raises(grpc.RpcError) as refused:
        add_word(cluster, follower(cluster), "x")
    assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.UNAVAILABLE, "node is not the leader")


def test_a_linearizable_read_is_the_leaders(cluster):
    leader = cluster.leader()
    index = add_word(cluster, leader, "read me")
    assert get_words(cluster, leader, linearizable=True).read_at_index >= index
    with pytest.raises(grpc.RpcError) as refused:
        get_words(cluster, follower(cluster), linearizable=True)
    assert refused.value.code() is grpc.StatusCode.UNAVAILABLE


def health(cluster: ExampleCluster, name: str, service: str) -> str:
    with grpc.insecure_channel(cluster.nodes[name].address) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        try:
            response = stub.Check(health_pb2.HealthCheckRequest(service=service), timeout=5)
        except grpc.RpcError as error:
            return f"{error.code().name} {error.details()}"
        return str(health_pb2.HealthCheckResponse.ServingStatus.Name(response.status))


@pytest.mark.parametrize(
    ("service", "on_leader", "on_follower"),
    [
        ("", "SERVING", "SERVING"),
        ("Example", "SERVING", "NOT_SERVING"),
        ("quis.RaftLeader", "SERVING", "NOT_SERVING"),
        ("nope", "NOT_FOUND unknown service", "NOT_FOUND unknown service"),
    ],
)
def test_health_tells_who_leads(cluster, service, on_leader, on_follower):
    assert health(cluster, cluster.leader(), service) == on_leader
    assert health(cluster, follower(cluster), service) == on_follower


def test_reflection_lists_all_services(channel):
    requests = [reflection_pb2.ServerReflectionRequest(list_services="")]
    (answer,) = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo(iter(requests), timeout=5)
    names = {service.name for service in answer.list_services_response.service}
    assert {"Example", "RaftAdmin", "RaftTransport", "grpc.health.v1.Health"} <= names


def test_raftadmin_passes_any_bytes(cluster):
    leader = cluster.leader()
    cluster.check_raftadmin(cluster.nodes[leader].address, "apply_log", "\udcff\udcfe is no text", "")
    assert "\ufffd\ufffd is no text" in get_words(cluster, leader).best_words
