"""A node whose service logs keys, and stalls its event loop on request."""

import asyncio
import json
import time
from collections import Counter

import click
import grpc

from pyraft_lite import FSM, Node, node_program

METHODS = "put", "stall", "report"


def encode(message):
    return json.dumps(message).encode()


class Stub:
    def __init__(self, channel):
        for name in METHODS:
            setattr(self, name, channel.unary_unary(f"/Busy/{name}", encode, json.loads))


class Keys(FSM):
    def __init__(self):
        self.keys = []

    def apply(self, entry):
        if not entry.data.isspace():
            self.keys.append(entry.data.decode())

    def snapshot(self):
        return encode(self.keys)

    def restore(self, source):
        self.keys = json.load(source)


class Service:
    def __init__(self, raft, fsm):
        self._raft, self._fsm = raft, fsm
        self._starts = Counter()
        self._has_stalled = asyncio.Event()

    async def put(self, request, context):
        await self._raft.read_index()  # A follower forwards the call.
        self._starts[request["key"]] += 1
        if request.get("after_stall"):
            await self._has_stalled.wait()
        return (await self._raft.apply(request["key"].encode())).index

    async def stall(self, request, context):
        for _ in range(request.get("proposes_mib", 0)):
            self._raft.propose(b" " * 2**20, lambda _: None)
        await asyncio.sleep(0)  # The disk gets these writes.
        for _ in range(request.get("times", 1)):
            end = time.monotonic() + request["seconds"]
            while time.monotonic() < end:
                if not request.get("computes"):
                    time.sleep(0.01)  # noqa: ASYNC251
            await asyncio.sleep(0)
        self._has_stalled.set()
        return True

    async def report(self, request, context):
        return {"term": self._raft.term, "state": self._raft.state.name, "starts": self._starts, "keys": self._fsm.keys}

    def register(self, server):
        handlers = {
            name: grpc.unary_unary_rpc_method_handler(getattr(self, name), json.loads, encode) for name in METHODS
        }
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Busy", handlers)])


@click.command()
@node_program()
async def main(options):
    async with Node(options, keys := Keys()) as node:
        node.add_service("Busy", Service(node.raft, keys), Service.register, forward=Stub)
        await node.run()


if __name__ == "__main__":
    main()
