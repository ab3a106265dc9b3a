"""Tests of the transactions and the servicer without a node, and of three real nodes."""

import asyncio
import uuid
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

import shop_pb2 as pb
from pyraft_lite import grpcio_channel
from pyraft_lite.sqlite.testing import LocalDatabase
from pyraft_lite.testing import LocalCluster
from server import OutOfStockError, Shop, Store, place, restock
from shop_pb2_grpc import ShopStub

SERVER = Path(__file__).with_name("server.py")
DELIVERY = pb.Delivery(item="tea", units=3)
ORDER = pb.Order(item="tea", units=2)


def new_request_id():
    return [("raft-request-id", str(uuid.uuid4()))]


def test_an_order_cannot_exceed_the_stock():
    with LocalDatabase(Store()) as database:
        database.transaction(restock, DELIVERY)
        database.transaction(place, ORDER)
        with pytest.raises(OutOfStockError):
            database.transaction(place, ORDER)
        assert database.query("SELECT item, units FROM stock") == [("tea", 1)]


def test_the_servicer_stores_an_order():
    store = Store()
    context = SimpleNamespace(invocation_metadata=new_request_id)
    with LocalDatabase(store) as database:
        database.transaction(restock, DELIVERY)
        receipt = asyncio.run(Shop(store).Place(ORDER, context))
        assert database.query("SELECT id, units FROM orders") == [(receipt.order_id, 2)]


def test_a_retry_after_a_failover_orders_once(tmp_path):
    with LocalCluster(SERVER, tmp_path) as cluster, grpcio_channel(cluster.addresses) as channel:
        stub = ShopStub(channel)
        stub.Restock(DELIVERY, metadata=new_request_id(), timeout=60)
        metadata = new_request_id()
        receipt = stub.Place(ORDER, metadata=metadata, timeout=60)
        cluster.kill(cluster.leader())
        assert stub.Place(ORDER, metadata=metadata, timeout=60) == receipt
        assert stub.GetStock(pb.StockRequest(item="tea"), timeout=60).units == 1
        with pytest.raises(grpc.RpcError, match="FAILED_PRECONDITION"):
            stub.Place(ORDER, metadata=new_request_id(), timeout=60)
