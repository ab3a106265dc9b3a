"""Runs a node of a replicated class."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial

import msgspec

from grpc_lite.addresses import ListenError
from grpc_lite.status import CallError
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.core.errors import OtherNodeError, RaftError, StorageError
from pyraft_lite.node.node import Node
from pyraft_lite.node.options import NodeOptions
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.inheritance import service_names
from pyraft_lite.objects.messages import ClusterVersion, Member
from pyraft_lite.objects.routes import Routes, unary
from pyraft_lite.objects.server.checks.comparison import Comparison
from pyraft_lite.objects.server.checks.guard import StateGuard
from pyraft_lite.objects.server.inspect_service import add_inspect_service
from pyraft_lite.objects.server.json_service import add_json_service
from pyraft_lite.objects.server.legacy import to_announcement
from pyraft_lite.objects.server.linter import Linter
from pyraft_lite.objects.server.machine import ObjectMachine
from pyraft_lite.objects.server.service import ObjectService, add_to_server
from pyraft_lite.objects.server.stuck import relieve_when_stuck
from pyraft_lite.objects.server.timers import run_timers
from pyraft_lite.objects.server.watching import MAX_WATCHES
from pyraft_lite.runtime import State
from pyraft_lite.runtime.api import Application
from pyraft_lite.runtime.state_loop import StateLoop
from pyraft_lite.runtime.state_thread import StateThread

logger = logging.getLogger("node")

HOW_TO_SHARE = "to share a node, all processes must call node() with the same class, address and data; or use connect()"

_TIMEOUT = 5.0
"""Seconds until an attempt to reach the leader fails, and the log says why."""

_PAUSE = 0.5
"""Seconds between two attempts to join a cluster."""


async def run(
    kind: type[Base], options: NodeOptions, linter: Linter | None = None, state_loop: StateLoop | None = None
) -> None:
    """Runs a node of the object until it stops."""
    async with serving(kind, options, linter, state_loop) as (node, _):
        await node.run()


@asynccontextmanager
async def serving(
    kind: type[Base], options: NodeOptions, linter: Linter | None = None, state_loop: StateLoop | None = None
) -> AsyncIterator[tuple[Node, ObjectService]]:
    """Starts a node of the object, whose :meth:`Node.run` then serves it. For ``state_loop``, see StateThread."""
    async with _with_way_out(options), AsyncExitStack() as started:
        thread = started.enter_context(closing(StateThread(state_loop)))
        thread.start()
        # The constructors of the machine and the comparison run the class's, which may bind objects to its thread.
        machine = await thread.run(ObjectMachine, kind, ClusterVersion.FIRST, thread)
        machine.runner.linter = linter or machine.runner.linter
        node = Node(options, machine)
        comparison = await thread.run(  # Before the log is replayed.
            Comparison, machine, options.state_checks, lambda: max(node.raft.last_index, node.raft.leader_commit)
        )
        await started.enter_async_context(machine.runner.watching(options.max_command_time))
        await started.enter_async_context(node)
        machine.replays_to = node.raft.last_index
        machine.runner.is_proposer = lambda term: node.raft.state is State.LEADER and node.raft.term == term
        me = options.raft
        listed = options.peers or options.join or ((me.local_address,) if options.bootstrap or options.restore else ())
        others = [server.address for server in node.raft.configuration if server.id != node.raft.id]
        known = [*others, me.local_address] if node.raft.configuration else []  # This node may have moved.
        if not (known or listed):
            raise RaftError(f"{options.directory} has no data: use --peers with all nodes, --bootstrap or --join")
        guard = node.raft.guard = StateGuard(node, comparison, options)
        service = ObjectService(node.raft, machine, guard)
        name, *aliases = service_names(kind)
        add, internal = partial(add_to_server, kind), ["Announce", "Compare", "State"]
        node.add_service(name, service, add, streams=MAX_WATCHES, peers_only=internal, aliases=aliases)
        add_json_service(node, kind, service)
        add_inspect_service(node, kind, machine)
        node.raft.application = Application(
            kind.__name__,
            options.version,
            machine.runner.calls,
            lambda: (len(machine.keys), machine.keys.limit),
            machine.busy,
        )
        commands = [each for each in machine.methods.values() if each.is_command]
        parameters, shapes = {x.name: x.parameters for x in commands}, {x.name: x.shape for x in commands}
        member = Member(node.raft.id, max(ClusterVersion), parameters, shapes)
        announce = _announce(Routes(service_names(kind)), options, member, known or listed)
        announcing = node.raft.supervise("announcing this node's version", announce)
        # The leader must know the commands of a new member, so that it can reject the others.
        node.raft.before_join = partial(asyncio.shield, announcing)
        versions = service.versions
        node.raft.notice = lambda: "; ".join(filter(None, (versions.timer_notice(), versions.call_notice())))
        node.raft.supervise("running timed commands", run_timers(node.raft, machine, versions, guard.leadership))
        node.raft.supervise("watching the state thread", relieve_when_stuck(node, machine))
        yield node, service


@asynccontextmanager
async def _with_way_out(options: NodeOptions) -> AsyncIterator[None]:
    try:
        yield
    except OtherNodeError as error:
        step = "to continue as that node, correct --id; for a new node, use an empty directory"
        raise RaftError(f"{error}; {step}") from error
    except (ListenError, StorageError) as error:
        if options.owns_process or "in use" not in str(error):  # The port, or the directory.
            raise
        raise type(error)(f"{error}; {HOW_TO_SHARE}") from error


async def _announce(routes: Routes, options: NodeOptions, member: Member, nodes: Sequence[str]) -> None:
    """Tells the leader the version of this node, as soon as there is a leader."""
    request, reported = msgspec.msgpack.encode(to_announcement(member)), ""
    while True:
        try:
            async with LeaderChannel(nodes, tls=options.security.outgoing) as channel:
                await routes.call(unary(channel), "Announce", request, _TIMEOUT)
                return
        except CallError as error:
            reason = channel.failure or str(error)
        except ValueError as error:  # No name can be resolved yet.
            reason = str(error)
        if reason != reported:
            logger.warning("could not reach the leader: %s; retrying", reason)
            reported = reason
        await asyncio.sleep(_PAUSE)
