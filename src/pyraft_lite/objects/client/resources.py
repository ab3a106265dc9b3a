"""The parts of a client that belong to one process, and to one event loop in it."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import grpc

from grpc_lite.status import CallError
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.objects.client.direct.lane import Lane
from pyraft_lite.objects.client.sending import Sender
from pyraft_lite.objects.client.session import ClientSession
from pyraft_lite.objects.client.watches import Watches
from pyraft_lite.objects.methods import Method


@dataclass(kw_only=True, eq=False)
class Resources:
    """The connections and the session of a client. A forked process creates its own.

    Attributes:
        local_queries: A separate sender, since local queries must not wait for a quorum.
        loop: The event loop of the channel; None until it starts to connect.
        is_pinned: The client's block was entered on that event loop, so the client cannot move to a different one.
        opening: How many commands wait for the session. Later ones must not overtake them.
        overload: The last rejection by an overloaded node, which came at ``overload_at``.
        close_reader: Closes a worker's channel to its host.
    """

    channel: LeaderChannel
    commands: Sender
    queries: Sender
    local_queries: Sender
    command_lane: Lane
    query_lane: Lane
    local_lane: Lane
    watches: Watches
    in_flight: asyncio.Semaphore
    loop: asyncio.AbstractEventLoop | None = None
    is_pinned: bool = False
    session: ClientSession | None = None
    opening: int = 0
    overload: str = ""
    overload_at: float = 0.0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    settling: asyncio.Lock = field(default_factory=asyncio.Lock)
    close_reader: Callable[[], Awaitable[None]] | None = None

    def query_sender(self, method: Method) -> Sender:
        if method.is_local:
            return self.local_queries
        return self.queries

    def lane_for(self, method: Method) -> Lane:
        if method.is_command:
            return self.command_lane
        if method.is_local:
            return self.local_lane
        return self.query_lane

    def note_error(self, error: CallError) -> None:
        """Remembers an overload, since it may explain why a later attempt times out."""
        code, details = error.status
        if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
            self.overload = details
            self.overload_at = asyncio.get_running_loop().time()

    async def disconnect(self) -> None:
        await self.channel.__aexit__()
        for lane in (self.command_lane, self.query_lane, self.local_lane):
            await lane.link.close()
