"""Runs one servicer on a plain ``grpc.aio`` server, or on a leader and a follower."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import grpc
from google.protobuf.wrappers_pb2 import StringValue

from pyraft_lite import Config, Node, NodeOptions, Settings, State
from pyraft_lite.testing.processes import free_ports
from raftexample.application import WordTracker
from tests.support.timing import until

NAME = "parity.v1.Service"
KINDS = {"Call": "unary_unary", "Collect": "stream_unary", "List": "unary_stream", "Chat": "stream_stream"}


class Stub:
    def __init__(self, channel):
        for method, kind in KINDS.items():
            make = getattr(channel, kind)
            setattr(self, method, make(f"/{NAME}/{method}", StringValue.SerializeToString, StringValue.FromString))


def register(servicer, server, name=NAME):
    """Registers those methods that the servicer has, as generated code does."""
    handlers = {}
    for method, kind in KINDS.items():
        if hasattr(servicer, method):
            make = getattr(grpc, f"{kind}_rpc_method_handler")
            handlers[method] = make(getattr(servicer, method), StringValue.FromString, StringValue.SerializeToString)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(name, handlers)])
    server.add_registered_method_handlers(name, handlers)


def request_for(method, text):
    """Returns the argument of a call of any kind. A stream of requests holds the text twice."""
    request = StringValue(value=text)
    return iter([request, request]) if KINDS[method].startswith("stream") else request


def start(channel, method, text, **options):
    return getattr(Stub(channel), method)(request_for(method, text), **options)


async def call(address, method="Call", text="succeed", **options):
    """Returns everything that a caller sees.

    The caller blocks, since ``grpc.aio`` loses headers or the status if a call finishes very quickly.
    """
    return await asyncio.to_thread(_call, address, method, text, options)


def _call(address, method, text, options):
    responses, raised = [], None
    with grpc.insecure_channel(address) as channel:
        function, request = getattr(Stub(channel), method), request_for(method, text)
        try:
            if KINDS[method].endswith("stream"):
                started = function(request, **options)
                responses.extend(response.value for response in started)
            else:
                started = function.future(request, **options)
                responses.append(started.result().value)
        except grpc.RpcError as error:
            raised = error.code()
        return {
            "responses": responses,
            "raised": raised,
            "status": (started.code(), started.details()),
            "headers": [*started.initial_metadata()],
            "trailers": [*started.trailing_metadata()],
        }


@asynccontextmanager
async def plain_server(servicer, interceptors=None, credentials=None):
    """Yields the address of the oracle."""
    server = grpc.aio.server(interceptors=interceptors)
    register(servicer, server)
    if credentials is None:
        port = server.add_insecure_port("127.0.0.1:0")
    else:
        port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(0)


def new_node(directory, new_fsm=WordTracker, **options):
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    # A follower must not forget its leader on a busy machine.
    settings = Settings() if options.get("bootstrap") else Settings(heartbeat_timeout=60, election_timeout=60)
    config = Config(local_id=directory.name, local_address=address, settings=settings)
    node_options = NodeOptions(raft=config, directory=directory, listen=address, owns_process=False, **options)
    return Node(node_options, new_fsm())


@asynccontextmanager
async def two_nodes(directory, add_service, **options):
    """Yields the addresses of a leader and a follower, and the nodes. ``add_service`` is called with each node."""
    nodes = new_node(directory / "a", bootstrap=True, **options), new_node(directory / "b", **options)
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node)
            add_service(node)
            stack.push_async_callback(asyncio.gather, asyncio.create_task(node.run()))
            stack.callback(node.stop)
            await node.is_serving.wait()
        leader, follower = (node.raft for node in nodes)
        await until(lambda: leader.state is State.LEADER)
        await leader.add_nonvoter(follower.id, follower.me.address)
        await until(lambda: follower.leader.address and follower.applied_index == leader.last_index)
        yield SimpleNamespace(leader=leader.me.address, follower=follower.me.address, nodes=nodes)
