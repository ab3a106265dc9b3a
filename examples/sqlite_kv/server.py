"""A node of the key-value service: the gRPC methods, the token check and the leader's job."""

import asyncio
import hmac
import logging
from collections.abc import AsyncIterator

import click
import grpc
from grpc.aio import ServicerContext

import kv_pb2 as pb
from database import Snapshot
from kv_pb2_grpc import KeyValueServicer, KeyValueStub, add_KeyValueServicer_to_server
from pyraft_lite import Node, NodeOptions, Raft, RaftError, State, node_program, request_id
from store import Store

logger = logging.getLogger("kv")


class KeyValue(KeyValueServicer):
    def __init__(self, raft: Raft, store: Store) -> None:
        self._raft = raft
        self._store = store
        self._changed = asyncio.Event()
        raft.observe_applied(self._wake_watches)
        raft.observe(lambda _role: self._wake_watches())

    async def Put(self, request: pb.PutRequest, context: ServicerContext) -> pb.PutResponse:
        await self._raft.apply(pb.Command(put=request).SerializeToString())
        return pb.PutResponse()

    async def Get(self, request: pb.GetRequest, context: ServicerContext) -> pb.Item:
        await self._raft.read_index()
        return await asyncio.to_thread(self._store.get, request.key)

    async def Delete(self, request: pb.DeleteRequest, context: ServicerContext) -> pb.DeleteResponse:
        await self._raft.apply(pb.Command(delete=request).SerializeToString())
        return pb.DeleteResponse()

    async def Increment(self, request: pb.IncrementRequest, context: ServicerContext) -> pb.IncrementResponse:
        applied = await self._raft.apply(pb.Command(increment=request).SerializeToString(), request_id(context))
        if applied.response.error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, applied.response.error)
        return pb.IncrementResponse(value=applied.response.value)

    async def Watch(self, request: pb.GetRequest, context: ServicerContext) -> AsyncIterator[pb.Item]:
        sent = None
        while True:
            changed = self._changed  # Taken before the read, so that no change is missed.
            item = await self.Get(request, context)  # Fails with UNAVAILABLE once this node has stepped down.
            if item != sent:
                yield item
                sent = item
            await changed.wait()

    def _wake_watches(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


class RequireToken(grpc.aio.ServerInterceptor):
    def __init__(self, token: str) -> None:
        self._expected = f"Bearer {token}".encode()

    async def intercept_service(self, continuation, details):
        given = dict(details.invocation_metadata).get("authorization", "")
        if hmac.compare_digest(given.encode(), self._expected):
            return await continuation(details)
        return grpc.stream_unary_rpc_method_handler(self._reject)  # Does not wait for a request.

    async def _reject(self, requests, context):
        await context.abort(grpc.StatusCode.UNAUTHENTICATED, "invalid token: send 'authorization: Bearer TOKEN'")


async def expire_keys(raft: Raft, store: Store) -> None:
    """Deletes expired keys through the log, whenever this node is the leader."""
    while True:
        await asyncio.sleep(1)
        try:
            while raft.state is State.LEADER and await asyncio.to_thread(store.has_expired_keys, raft.log_time()):
                await raft.apply(pb.Command(expire=pb.Expire()).SerializeToString())
        except RaftError as error:
            logger.warning("could not expire keys, the leader will retry: %s", error)


@click.command()
@node_program(version="1.0")
@click.option("--token", envvar="KV_TOKEN", show_envvar=True, required=True, help="The token that clients must send.")
async def main(options: NodeOptions, token: str) -> None:
    """Runs one node of the key-value service."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service(
            "kv.v1.KeyValue",
            KeyValue(node.raft, store),
            add_KeyValueServicer_to_server,
            forward=KeyValueStub,
            interceptors=[RequireToken(token)],
        )
        node.compare_replicas(Snapshot.content)
        node.raft.supervise("expiring keys", expire_keys(node.raft, store))
        await node.run()


if __name__ == "__main__":
    main()
