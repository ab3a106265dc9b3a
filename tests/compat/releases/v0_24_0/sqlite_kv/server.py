"""A node of the key-value service: the gRPC methods, the token check and the leader's job."""

import hmac
from collections.abc import AsyncIterator

import click
import grpc
from grpc.aio import ServicerContext

import kv_pb2 as pb
from kv_pb2_grpc import KeyValueServicer, KeyValueStub, add_KeyValueServicer_to_server
from pyraft_lite import KeyWatches, Node, NodeOptions, Program, Raft, node_program, request_id
from store import Store


class KeyValue(KeyValueServicer):
    def __init__(self, raft: Raft, store: Store) -> None:
        self._store = store
        self._watches = KeyWatches(raft, self._values)

    async def Watch(self, request: pb.GetRequest, context: ServicerContext) -> AsyncIterator[pb.Item]:
        async for value in self._watches.follow(request.key):
            yield pb.Item(found=value is not None, value=value)

    async def _values(self, keys: list[str]) -> dict[str, bytes]:
        marks = ",".join("?" * len(keys))
        return dict(await self._store.query(f"SELECT key, value FROM items WHERE key IN ({marks})", keys))

    async def Put(self, request: pb.PutRequest, context: ServicerContext) -> pb.PutResponse:
        await self._store.submit(pb.Command(put=request).SerializeToString(), request_id(context, required=False))
        return pb.PutResponse()

    async def Get(self, request: pb.GetRequest, context: ServicerContext) -> pb.Item:
        rows = await self._store.query("SELECT value FROM items WHERE key = ?", (request.key,))
        return pb.Item(found=True, value=rows[0][0]) if rows else pb.Item()

    async def Delete(self, request: pb.DeleteRequest, context: ServicerContext) -> pb.DeleteResponse:
        await self._store.submit(pb.Command(delete=request).SerializeToString(), request_id(context, required=False))
        return pb.DeleteResponse()

    async def Increment(self, request: pb.IncrementRequest, context: ServicerContext) -> pb.IncrementResponse:
        command = pb.Command(increment=request).SerializeToString()
        result = pb.Result.FromString(await self._store.submit(command, request_id(context)))
        if result.error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, result.error)
        return pb.IncrementResponse(value=result.value)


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


async def expire_keys(raft: Raft, store: Store) -> bool:
    """Deletes a batch of expired keys through the log, and returns whether more may be due."""
    if not await store.query("SELECT 1 FROM items WHERE expires_at <= ? LIMIT 1", (raft.log_time(),)):
        return False
    await store.submit(pb.Command(expire=pb.Expire()).SerializeToString())
    return True


@click.command(cls=Program)
@node_program(version="2.0")
@click.option("--token", envvar="KV_TOKEN", show_envvar=True, required=True, help="The token that clients must send.")
async def main(options: NodeOptions, token: str) -> None:
    """Runs one node of the key-value service."""
    store = Store()
    async with Node(options, store) as node:
        node.add_service(
            "kv.v1.KeyValue",
            KeyValue(node.raft, store),
            add_KeyValueServicer_to_server,
            streams=1000,
            forward=KeyValueStub,
            interceptors=[RequireToken(token)],
        )
        node.add_leader_job("expiring keys", lambda: expire_keys(node.raft, store), interval=1)
        await node.run()


if __name__ == "__main__":
    main()
