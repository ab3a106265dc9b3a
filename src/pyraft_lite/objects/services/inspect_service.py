"""The service RaftInspect: shows the state and the log to administrators. Threads do the decoding and formatting."""

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from itertools import chain

import grpc

from grpc_lite import system
from grpc_lite.status import CallError
from pyraft_lite.core.entry import NANOSECONDS
from pyraft_lite.node.node import Node
from pyraft_lite.node.services.backup import catch_up
from pyraft_lite.objects.codec.records import attributes_of, fields_of
from pyraft_lite.objects.codec.state.display import JsonWriter
from pyraft_lite.objects.messages import Command
from pyraft_lite.objects.replica.replica import Replica
from pyraft_lite.pb.private.raft_inspect_pb2 import DumpRequest, InspectPart, LogRequest
from pyraft_lite.pb.private.raft_inspect_pb2_grpc import (
    RaftInspectServicer,
    RaftInspectStub,
    add_RaftInspectServicer_to_server,
)
from pyraft_lite.program.logs import escape_control
from pyraft_lite.program.output import format_time
from pyraft_lite.program.own_threads import in_own_thread
from pyraft_lite.runtime import Raft

MAX_STREAMS = 2
"""Each dump holds a copy of the state."""

BATCH_BYTES = 64 * 1024
"""Bytes of the log that are read in one turn of the event loop, and bytes of output in a message."""

_GAP = "was compacted while it was read, so the output lacks the entries {} to {}"


class InspectService(RaftInspectServicer):
    """The service ``RaftInspect`` of one node."""

    def __init__(self, raft: Raft, replica: Replica) -> None:
        self._raft = raft
        self._replica = replica

    async def Dump(self, request: DumpRequest, context: object) -> AsyncIterator[InspectPart]:
        await catch_up(self._raft, request.index)
        # The node continues with its state while the reader takes its time with a copy.
        index, state = await self._replica.copy_state()
        kind = self._replica.kind
        fields = {name: getattr(state, name, None) for name in (*fields_of(kind), *attributes_of(state))}
        if request.field and request.field not in fields:
            text = f"{kind.__name__} has no field {request.field!r:.100}; its fields are: {', '.join(fields)}"
            raise CallError(grpc.StatusCode.NOT_FOUND, text)
        yield InspectPart(note=f"the state of {self._raft.id} at index {index}")
        if request.field:
            texts = JsonWriter(1).write(fields[request.field])
        else:
            texts = JsonWriter(2).write(fields)
        async for part in _stream(chain(texts, "\n")):
            yield part

    async def Log(self, request: LogRequest, context: object) -> AsyncIterator[InspectPart]:
        await catch_up(self._raft, request.index)
        since = request.start
        if request.since and not since:
            since = system.unix_time() - request.since
        name = f"the log of {self._raft.id}"
        last = self._raft.applied_index
        index = 0  # Of the last entry that was read.
        history = None
        while True:
            entries = self._raft.read_log(index + 1, last, BATCH_BYTES)
            if not entries:
                break
            first = entries[0].index
            if history is None or first > index + 1:
                start = next((each.appended_at for each in entries if each.appended_at > 0), 0) / NANOSECONDS
                history = self._replica.new_history(start)
                yield InspectPart(note=f"{name} {_reach(index, first, start, since)}")
            lines = (
                self._line(position, time, command, as_json=request.json)
                for position, time, command in history.replay(entries)
                if time >= since
            )
            async for part in _stream(lines):
                yield part
            index = entries[-1].index
        if 0 < index < last:
            yield InspectPart(note=f"{name} {_GAP.format(index + 1, last)}")
        elif index < last:
            yield InspectPart(note=f"{name} is empty after a snapshot")

    def _line(self, index: int, time: float, command: Command | None, *, as_json: bool) -> str:
        name = None
        arguments = None
        if command is not None:
            name = command.method
            with suppress(Exception):  # Its text may quote a secret.
                arguments = self._replica.methods[name].decode_arguments(command.arguments)
        if as_json:
            return _json({"index": index, "time": format_time(time), "command": name, "arguments": arguments}) + "\n"
        if arguments is None:
            words = ["(this version cannot decode the entry)"]
        else:
            words = [f"{key}={_json(each)}" for key, each in arguments.items()]
        return " ".join((str(index), format_time(time), escape_control(name or "?"), *words)) + "\n"


def _reach(previous: int, first: int, start: float, since: float) -> str:
    """Says how far back the log reaches, when the entry ``first`` at the time ``start`` follows ``previous``."""
    if previous:
        return _GAP.format(previous + 1, first - 1)
    if first == 1:
        return "reaches back to the start of the cluster"
    shortfall = ""
    if 0 < since < start:
        shortfall = ", which is less than --since asks for"
    return f"reaches back to {format_time(start)} (index {first}){shortfall}; older entries are compacted"


def _json(value: object) -> str:
    return "".join(JsonWriter().write(value))


async def _stream(texts: Iterable[str]) -> AsyncIterator[InspectPart]:
    """Yields the texts in messages. A thread consumes ``texts``, which may decode and format large values."""
    parts = _in_parts(texts)
    while True:
        part = await in_own_thread(next, parts, None)
        if part is None:
            return
        yield part


def _in_parts(texts: Iterable[str]) -> Iterator[InspectPart]:
    waiting = bytearray()
    for text in texts:
        waiting += text.encode()
        while len(waiting) >= BATCH_BYTES:
            yield InspectPart(data=bytes(waiting[:BATCH_BYTES]))
            del waiting[:BATCH_BYTES]
    if waiting:
        yield InspectPart(data=bytes(waiting))


def add_inspect_service(node: Node, replica: Replica) -> None:
    """Adds the service to a node."""
    service = InspectService(node.raft, replica)
    add = add_RaftInspectServicer_to_server
    node.add_admin_service("pyraft_lite.RaftInspect", service, add, RaftInspectStub, MAX_STREAMS)
