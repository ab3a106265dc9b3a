"""Tests of the revisions without a node, and of three real nodes."""

import uuid
from pathlib import Path

import grpc
import pytest

import devices
import registry_pb2 as pb
from pyraft_lite import grpcio_channel
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster
from registry_pb2_grpc import RegistryStub
from server import Store, in_session

SERVER = Path(__file__).with_name("server.py")
PRINTER = pb.DeviceName(name="printer")


def new_request_id():
    return [("raft-request-id", str(uuid.uuid4()))]


def test_the_models_work_on_the_schema_of_the_revisions():
    with LocalDatabase(Store()) as database:
        key = database.transaction(in_session, devices.register, "printer")
        assert database.query("SELECT id, name FROM devices") == [(key, "printer")]


def test_a_name_stays_taken_after_a_failover(tmp_path):
    with LocalCluster(SERVER, tmp_path) as cluster, grpcio_channel(cluster.addresses) as channel:
        stub = RegistryStub(channel)
        device = stub.Register(PRINTER, metadata=new_request_id(), timeout=60)
        cluster.kill(cluster.leader())
        assert stub.Find(PRINTER, timeout=60) == device
        with pytest.raises(grpc.RpcError, match="FAILED_PRECONDITION"):
            stub.Register(PRINTER, metadata=new_request_id(), timeout=60)
