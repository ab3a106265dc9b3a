"""Tests of the state machine alone, and of three real nodes."""

import uuid
from contextlib import closing
from pathlib import Path

import grpc
import pytest

import kv_pb2 as pb
from kv_pb2_grpc import KeyValueStub
from pyraft_lite import Entry, EntryType, grpcio_channel
from pyraft_lite.testing import LocalCluster, check_fsm
from store import REQUEST_ID_TTL, SECOND, Store


def test_the_store_keeps_the_contract():
    increment = pb.Command(increment=pb.IncrementRequest(key="n", amount=1)).SerializeToString()
    commands = [
        pb.Command(put=pb.PutRequest(key="a", value=b"red", ttl_seconds=1)).SerializeToString(),
        (increment, b"an id"),
        (increment, b"an id"),
        (pb.Command(expire=pb.Expire()).SerializeToString(), b"", 2 * SECOND),
        (increment, b"an id", 2 * REQUEST_ID_TTL),
        pb.Command(delete=pb.DeleteRequest(key="n")).SerializeToString(),
        b"not a command",
    ]

    def rows(store):
        return store.query("SELECT * FROM items ORDER BY key"), store.query("SELECT * FROM requests ORDER BY id")

    check_fsm(Store, commands, state=rows)


def test_a_request_id_expires(tmp_path):
    increment = pb.Command(increment=pb.IncrementRequest(key="n", amount=1)).SerializeToString()
    times = [0, REQUEST_ID_TTL, REQUEST_ID_TTL + 1]
    entries = [Entry(index, 1, EntryType.COMMAND, increment, b"an id", time) for index, time in enumerate(times, 1)]
    with closing(Store()) as store:
        store.open(tmp_path)
        assert [result.value for result in store.apply_batch(entries, "a mark")] == [1, 1, 2]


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
