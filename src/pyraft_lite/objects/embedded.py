"""A node of a replicated object inside of a program, and a client of the object."""

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, suppress
from typing import Any, Self, cast

import grpc
import msgspec

from grpc_lite.status import CallError
from pyraft_lite.clients.targets import parse_target
from pyraft_lite.core.errors import RaftError
from pyraft_lite.node.options import NodeOptions
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.client.contexts import Key
from pyraft_lite.objects.client.proxy import make_proxy
from pyraft_lite.objects.client.threads import AwaitedCalls, LoopThread
from pyraft_lite.objects.keywords import Duration, Work, to_seconds
from pyraft_lite.objects.leader_work import LeaderWork
from pyraft_lite.objects.messages import ClusterVersion, decode_response
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.server.checks.guard import StateGuard
from pyraft_lite.objects.server.local_queries import LocalQueries
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.objects.server.service import ObjectService, status_of
from pyraft_lite.objects.server.serving import serving
from pyraft_lite.runtime import Raft, State

WORK_TIMEOUT = 10.0
"""Seconds until a call of ``on_leader`` fails under ``serve``."""

RESOLVE_INTERVAL = 0.5


class _InsideClient(ObjectClient):
    """Calls the node of this process without the network while that node leads."""

    raft: Raft
    service: ObjectService

    async def _attempt(self, name: str, request: bytes, timeout: float) -> bytes:
        is_here = os.getpid() == self._connected_in and self.raft.state is State.LEADER
        methods = {"Commands": self.service.commands, "Queries": self.service.queries, "Query": self.service.query}
        if not is_here or name not in methods:
            return await super()._attempt(name, request, timeout)
        try:
            async with asyncio.timeout(timeout):
                return await methods[name](request, None)
        except (RaftError, ValueError) as error:
            raise CallError(*status_of(error)) from None
        except TimeoutError:
            raise CallError(grpc.StatusCode.DEADLINE_EXCEEDED, "no response in time") from None


class NodeClient:
    """Runs a node within its context, and calls the object. A call fails after ``timeout``."""

    def __init__(
        self, kind: type[Base], options: NodeOptions, timeout: Duration, work: LeaderWork | None = None
    ) -> None:
        self.nodes = ",".join({options.raft.local_address: None} | dict.fromkeys(options.peers or options.join))
        self._kind = kind
        self._options = options
        self._work = work
        self._timeout = to_seconds(timeout)
        self._exit = AsyncExitStack()
        self._process = os.getpid()

    async def __aenter__(self) -> Self:
        async with self._exit as starting:
            self._machine = ObjectMachine(self._kind, ClusterVersion.FIRST)
            self._node, service = await starting.enter_async_context(serving(self._kind, self._options, self._machine))
            self._running = asyncio.create_task(self._node.run())
            self.local_queries = LocalQueries(self._kind, self._machine, self._node.raft)
            self._running.add_done_callback(lambda _: setattr(self.local_queries, "is_open", False))
            serves = asyncio.create_task(self._node.is_serving.wait())
            await asyncio.wait((self._running, serves), return_when=asyncio.FIRST_COMPLETED)
            serves.cancel()
            if self._running.done():
                self._running.result()
            starting.push_async_callback(self._stop)
            self._client = starting.push_async_exit(await self._connect(service))
            if self._work is not None:
                raft, connected = self._node.raft, make_proxy(self._kind, AwaitedCalls(self, LoopThread.current()))
                self._work.start(raft, cast(StateGuard, raft.guard).leadership, connected)
                # The work finishes first, so that its cleanup can make calls, and precedes the next leader's work.
                self._node.before_stop = starting.push_async_callback(self._work.stop)
            self._exit = starting.pop_all()
        return self

    async def _connect(self, service: ObjectService) -> _InsideClient:
        tls = self._options.security.outgoing
        while True:
            client = _InsideClient(self._kind, parse_target(self.nodes), self._timeout, tls, self._node.raft.id)
            client.raft, client.service = self._node.raft, service
            try:
                return await client.__aenter__()
            except ValueError as error:  # No name resolves yet. A node's own program logs that, and waits.
                if not self._options.owns_process:
                    raise
                if (await asyncio.wait([self._running], timeout=RESOLVE_INTERVAL))[0]:
                    raise RaftError(str(error)) from None

    async def __aexit__(self, *reason: Any) -> None:
        await (self._exit.aclose() if os.getpid() == self._process else self._client.__aexit__(*reason))

    async def _stop(self) -> None:
        self._node.stop()
        await self._running

    def _check_running(self) -> None:
        if self._running.done():
            reason = self._node.raft.failure or "shut down"
            raise RuntimeError(f"the node of {self._kind.__name__} has stopped: {reason}")

    async def ready(self, timeout: float) -> None:
        try:
            await self._client.ready(timeout)
        except TimeoutError:
            self._check_running()
            raise

    def watch(self, method: Method, arguments: bytes, *, is_current: bool = False) -> AsyncGenerator[Any, None]:
        return self._client.watch(method, arguments, is_current=is_current)

    async def call(self, method: Method, arguments: bytes, key: Key | None = None) -> Any:
        if os.getpid() != self._process:  # Its copy of the state is not updated.
            return await self._client.call(method, arguments, key)
        self._check_running()
        if method.is_local:
            response = self._machine.query(method, msgspec.Raw(arguments), self._node.raft.applied_index)
            return method.result_of(self._kind, decode_response(response))
        if not method.is_command:
            return await self._client.call(method, arguments, key)
        try:
            result = await self._client.call(method, arguments, key)
        except Exception:  # The command may have changed the state before it raised.
            await self._catch_up()
            raise
        await self._catch_up()
        return result

    async def _catch_up(self) -> None:
        """Waits until local queries see this program's commands, unless the node is cut off from the leader (G4)."""
        if self._node.raft.applied_index >= self._client.index:
            return
        with suppress(RaftError, TimeoutError):
            async with asyncio.timeout(self._client.time_limit):
                await self._node.raft.wait_applied(self._client.index)


async def run_with_work(work: Work[Any], kind: type[Base], options: NodeOptions) -> None:
    """Runs a node until it stops, and ``work`` while it leads."""
    async with NodeClient(kind, options, WORK_TIMEOUT, LeaderWork(work)) as client:
        await asyncio.wait([client._running])
