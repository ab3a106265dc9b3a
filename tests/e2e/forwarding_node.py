"""Runs a node with a service that forwards by default, and whose method makes two writes without request ids."""

from types import SimpleNamespace

import click
import grpc

from pyraft_lite import Node, NodeOptions, node_program

NAME = "test.Journal"
METHODS = ("Append", "Read")


class Journal:
    def __init__(self):
        self.words = []

    def apply(self, entry):
        self.words.append(entry.data)

    def snapshot(self):
        data = b" ".join(self.words)
        return SimpleNamespace(persist=lambda sink: sink.write(data))

    def restore(self, source):
        self.words = source.read().split()


class Service:
    def __init__(self, raft, journal):
        self._raft, self._journal = raft, journal

    async def Append(self, request, context):
        await self._raft.apply(request + b"+")
        await self._raft.apply(request + b"-")
        return request

    async def Read(self, request, context):
        await self._raft.read_index()
        return b" ".join(self._journal.words)


def stub(channel):
    return SimpleNamespace(**{name: channel.unary_unary(f"/{NAME}/{name}") for name in METHODS})


def register(service, server):
    handlers = {name: grpc.unary_unary_rpc_method_handler(getattr(service, name)) for name in METHODS}
    server.add_registered_method_handlers(NAME, handlers)


@click.command()
@node_program(stop_grace=3)
@click.option("--forward/--no_forward", default=True)
async def main(options: NodeOptions, forward: bool) -> None:
    journal = Journal()
    async with Node(options, journal) as node:
        node.add_service(NAME, Service(node.raft, journal), register, forward=stub if forward else None)
        await node.run()


if __name__ == "__main__":
    main()
