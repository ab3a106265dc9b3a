"""Tests of the state machine alone, and of three real nodes."""

import uuid
from pathlib import Path

import grpc
import pytest

import kv_pb2 as pb
from kv_pb2_grpc import KeyValueStub
from pyraft_lite import grpcio_channel
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster, check_fsm
from store import SECOND, Store

INCREMENT = pb.Command(increment=pb.IncrementRequest(key="n", amount=1)).SerializeToString()
EXPIRE = pb.Command(expire=pb.Expire()).SerializeToString()
PUT = pb.Command(put=pb.PutRequest(key="a", value=b"red", ttl_seconds=1)).SerializeToString()


def test_a_key_expires_by_the_time_of_the_log():
    with LocalDatabase(Store()) as database:
        database.submit(PUT)
        database.submit(EXPIRE)
        assert database.query("SELECT key FROM items") == [("a",)]
        database.time += SECOND
        database.submit(EXPIRE)
        assert database.query("SELECT key FROM items") == []


def test_the_commands_are_deterministic():
    check_fsm(Store, [PUT, (INCREMENT, b"an id"), (INCREMENT, b"an id"), (EXPIRE, b"", 2 * SECOND), b"not a command"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    program = Path(__file__).with_name("server.py")
    with LocalCluster(program, tmp_path_factory.mktemp("nodes"), env={"KV_TOKEN": "secret"}) as cluster:
        yield cluster


@pytest.fixture
def stub(cluster):
    with grpcio_channel(cluster.addresses) as channel:
        yield KeyValueStub(channel)


def call(method, request, token="secret", request_id=None):
    metadata = [("authorization", f"Bearer {token}"), ("raft-request-id", request_id or str(uuid.uuid4()))]
    return method(request, metadata=metadata, timeout=60)


def test_put_get_and_delete(stub):
    call(stub.Put, pb.PutRequest(key="colour", value=b"red"))
    assert call(stub.Get, pb.GetRequest(key="colour")).value == b"red"
    call(stub.Delete, pb.DeleteRequest(key="colour"))
    assert not call(stub.Get, pb.GetRequest(key="colour")).found


def test_a_wrong_token_is_rejected(stub):
    with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
        call(stub.Get, pb.GetRequest(key="colour"), token="wrong")


@pytest.mark.parametrize("value", [b"text", b"9223372036854775807"])
def test_an_impossible_increment_changes_nothing(stub, value):
    call(stub.Put, pb.PutRequest(key="stuck", value=value))
    with pytest.raises(grpc.RpcError, match="FAILED_PRECONDITION"):
        call(stub.Increment, pb.IncrementRequest(key="stuck", amount=1))
    assert call(stub.Get, pb.GetRequest(key="stuck")).value == value


def test_a_watch_sees_a_key_appear_and_expire(stub):
    items = call(stub.Watch, pb.GetRequest(key="session"))
    assert not next(items).found
    call(stub.Put, pb.PutRequest(key="session", value=b"ada"))
    assert next(items).value == b"ada"
    call(stub.Put, pb.PutRequest(key="session", value=b"ada", ttl_seconds=1))
    assert not next(items).found


def test_a_retry_after_a_failover_counts_once(cluster, stub):
    request, request_id = pb.IncrementRequest(key="visits", amount=1), str(uuid.uuid4())
    assert call(stub.Increment, request, request_id=request_id).value == 1
    leader = cluster.leader()
    cluster.kill(leader)
    assert call(stub.Increment, request, request_id=request_id).value == 1
    assert call(stub.Increment, request).value == 2
    cluster.start(leader)
