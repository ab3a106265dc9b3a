"""Runs a node whose service returns metadata, fails or hangs, and counts its calls."""

import asyncio

import click
import grpc

from pyraft_lite import Node, NodeOptions, node_program
from raftexample.application import WordTracker

NAME = "test.Metadata"
LARGEST_MESSAGE = "é" * 1000
LARGEST_METADATA = ("details-bin", bytes(range(256)) * 23)


class Service:
    def __init__(self):
        self.hung_calls = 0

    async def Show(self, request, context):
        return dict(context.invocation_metadata()).get(request.decode(), "(missing)").encode()

    async def Fail(self, request, context):
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, LARGEST_MESSAGE, [LARGEST_METADATA])

    async def Hang(self, request, context):
        self.hung_calls += 1
        await asyncio.Event().wait()

    async def Count(self, request, context):
        return b"%d" % self.hung_calls


def register(service, server):
    methods = ("Show", "Fail", "Hang", "Count")
    handlers = {name: grpc.unary_unary_rpc_method_handler(getattr(service, name)) for name in methods}
    server.add_registered_method_handlers(NAME, handlers)


@click.command()
@node_program()
async def main(options: NodeOptions) -> None:
    async with Node(options, WordTracker()) as node:
        node.add_service(NAME, Service(), register)
        await node.run()


if __name__ == "__main__":
    main()
