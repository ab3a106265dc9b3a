"""The gRPC service of a replicated class."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from copy import copy
from functools import partial
from math import inf
from typing import Any, TypeVar, cast

import grpc
import msgspec
from msgspec.msgpack import Decoder

from grpc_lite import system
from grpc_lite.messages import MAX_MESSAGE_BYTES
from grpc_lite.server.interface import CallContext, HandlerRegistry
from grpc_lite.status import CallError
from pyraft_lite.core.errors import LeadershipLostError, NotLeaderError, RaftError
from pyraft_lite.objects.codec.calls.arguments import NO_ARGUMENTS
from pyraft_lite.objects.codec.calls.forms import MismatchError
from pyraft_lite.objects.codec.calls.large import LARGE, without_collections
from pyraft_lite.objects.compat import batches
from pyraft_lite.objects.compat.entries import Announcement, add_tag
from pyraft_lite.objects.errors import UpgradeNeededError
from pyraft_lite.objects.inheritance import hidden_methods, service_names
from pyraft_lite.objects.machine.machine import ObjectMachine, limit_response
from pyraft_lite.objects.messages import (
    Command,
    End,
    KeyedCommand,
    Outcome,
    SessionCommand,
    Watch,
)
from pyraft_lite.objects.methods import READ_INDEX, Method, methods_of
from pyraft_lite.objects.replica.checks.guard import StateGuard
from pyraft_lite.objects.replica.checks.peers import Fetch, Question
from pyraft_lite.objects.replica.clock import Clock
from pyraft_lite.objects.replica.freshness import MAX_WAIT, Freshness
from pyraft_lite.objects.replica.parking import ParkedWatches
from pyraft_lite.objects.replica.query_rounds import QueryRounds
from pyraft_lite.objects.replica.versions import Versions
from pyraft_lite.objects.replica.watching import WatchedQueries
from pyraft_lite.objects.routes import EXACT_CLASS
from pyraft_lite.objects.services.command_batch import BEHIND_INTERRUPTION, CommandBatch
from pyraft_lite.objects.services.rejections import to_call_error, to_failure
from pyraft_lite.runtime import Applied, Raft, State
from pyraft_lite.runtime.fsm_runner import TURN_TIME

T = TypeVar("T")

SMALL_REQUEST = 4096
"""Bytes of commands whose check takes about as long as handing it to the state thread, unless they have classes."""

BATCH_OF_QUERIES = 0.5
"""Seconds after which a request starts no further query. Only the client knows whose callers are still waiting."""

_NEEDS_TICK = b""
"""Replaces the response of a linearizable query that has read a time that lags behind (G5)."""

_COMMAND = Decoder(Command | SessionCommand | KeyedCommand | End)
_QUERY = Decoder(Command)
_BATCH = Decoder(tuple[str, list[bytes]])
_LOCAL = Decoder(tuple[int, bool, bytes])

_REFUSALS = CallError, RaftError, ValueError
"""What a call may raise before it runs or is in the log."""


class ObjectService:
    """The service of a replicated object, with the name of its class."""

    def __init__(self, raft: Raft, machine: ObjectMachine, guard: StateGuard) -> None:
        self._guard = guard
        self.leadership = guard.leadership
        self._raft = raft
        self.machine = machine
        self._thread = machine.state_thread
        # Checking their arguments may run code of the application, such as a default factory.
        self._with_classes = {name for name, each in machine.methods.items() if each.arguments.schema.classes}
        self._clock = Clock(raft, machine, self.leadership)
        self._watched = ParkedWatches(WatchedQueries(raft, machine, self._clock), machine.methods)
        self._rounds = QueryRounds(raft, self._thread, self._may_read)
        self.freshness = Freshness(raft)
        self.versions = Versions(raft, machine)
        self._foreign: dict[str, str] = {}  # The methods that callers must not reach, with the reasons.

    def restricted_to(self, bases: list[type]) -> "ObjectService":
        """Returns the service for the clients of a base. It rejects the methods that belong to other bases."""
        kind, view = type(self.machine.state), copy(self)
        own = {name for base in bases for name in methods_of(base)} - {x.name for x in hidden_methods(kind, bases)}
        view._foreign = {
            name: f"on the nodes of {kind.__name__}, {name} is {each.function.__qualname__}, which is not a method of "
            f"{bases[0].__name__}: give them different names"
            for name, each in self.machine.methods.items()
            if name not in own
        }
        return view

    def _method_of(self, call: Command | Watch, *, is_command: bool) -> Method:
        if call.method in self._foreign:
            raise UpgradeNeededError(self._foreign[call.method])
        return self.machine.find(call.method, is_command=is_command)

    async def _admit(self, commands: Sequence[Command | End | Exception], size: int) -> list[bytes | Exception]:
        """Returns the entry for each command, or why it has none. The caller must propose them before it awaits again.

        Raises:
            RaftError: This node accepts no commands. None of them has an effect.
        """
        raft = self._raft
        is_slow = size > SMALL_REQUEST or self._have_classes(commands)
        if not is_slow and self.versions.is_prepared and self.leadership.is_open and self._thread.is_free:
            return _each(self._checked, commands)  # The common case, in which nothing below would wait.
        while True:
            await self.versions.prepare()
            await self.leadership.admit_command()
            term = raft.term
            await self._thread.wait_turn()
            checked_for = term, raft.configuration_index
            entries: list[bytes | Exception]
            if size >= LARGE:  # The check keeps none of the objects that it decodes.
                entries = await self._thread.begin(without_collections, _each, self._checked, commands)
            elif is_slow:
                entries = await self._thread.begin(_each, self._checked, commands)
            else:
                entries = _each(self._checked, commands)
            if self.leadership.is_open and checked_for == (raft.term, raft.configuration_index):
                return entries

    def _have_classes(self, commands: Sequence[Command | End | Exception]) -> bool:
        return not self._with_classes.isdisjoint([each.method for each in commands if isinstance(each, Command)])

    async def apply(self, command: Command | End) -> bytes:
        """Checks a command, runs it through the log, and returns its response."""
        (entry,) = await self._admit([command], len(command.arguments) if isinstance(command, Command) else 0)
        if isinstance(entry, Exception):
            raise entry
        applied = await self._raft.apply(entry)
        if self._may_change(applied):
            raise LeadershipLostError(BEHIND_INTERRUPTION)
        return cast(bytes, applied.response)

    def _may_change(self, applied: Applied) -> bool:
        """Returns whether a command ran behind an interrupted one. A retry gets the result that the cluster keeps."""
        return self.machine.is_provisional and any(each < applied.index for each in [*self.machine.interruptions.found])

    async def command(self, request: bytes, context: object) -> bytes:
        return limit_response(await self.apply(_decode_command(request)), "command")

    async def commands(self, request: bytes, context: CallContext | None) -> bytes:
        """Runs commands that a client sends together. Each has an entry of the log and an outcome of its own.

        The client may name the node in its process, which then learns at once that the commands are committed.
        """
        node, commands = _decode(request, _BATCH)
        try:
            entries = await self._admit(_each(_decode_command, commands), len(request))
        except RaftError as error:
            if not batches.knows_effects(context):
                raise
            return msgspec.msgpack.encode((0, [to_failure(error, had_no_effect=True)] * len(commands)))
        batch = CommandBatch(len(commands), self._may_change)
        for number, entry in enumerate(entries):
            try:
                if isinstance(entry, Exception):
                    raise entry
                self._raft.propose(entry, partial(batch.finish, number))
            except _REFUSALS as error:
                batch.fail(number, to_failure(error, had_no_effect=True))
        if commands:
            await batch.ended
        if node:
            self._raft.tell_commit(node)
        outcomes = batches.for_caller(batch.outcomes, context) if batch.has_failures else batch.outcomes
        return msgspec.msgpack.encode((batch.index, outcomes))

    def _checked(self, command: Command | End) -> bytes:
        """Returns the entry for a command. Nothing unchecked enters the log."""
        if not self.machine.format.closes_sessions and type(command) not in (Command, KeyedCommand):
            raise ValueError(f"malformed request: cluster version 1 has no {type(command).__name__}")
        if isinstance(command, Command):
            is_opening = command.session and not command.number
            command = Command(command.session) if is_opening else self._as_logged(command)
        return msgspec.msgpack.encode(command)

    def _as_logged(self, command: Command) -> Command:
        """Returns a call of a command as the log may have it.

        Raises:
            CallError: A member could not run it.
            ValueError: The arguments do not fit.
        """
        try:
            method, arguments = self._method_of(command, is_command=True), bytes(command.arguments)
            if method.check_arguments(arguments):
                arguments = method.arguments.complete(arguments)
            if isinstance(command, KeyedCommand):
                self.versions.require_exact_calls(method.name)
            arguments = self.versions.admit(method, arguments)
        except (UpgradeNeededError, MismatchError) as error:
            raise to_call_error(error) from None
        return msgspec.structs.replace(command, arguments=msgspec.Raw(arguments))

    async def announce(self, request: bytes, context: object) -> bytes:
        announcement = _decode(request, Decoder(Announcement))
        await self._raft.apply(self.machine.format.encode_announcement(announcement))
        await self.versions.adopt()
        return b""

    async def local(self, request: bytes, context: object) -> bytes:
        """Runs local queries for a worker of this node's program, or sends that worker to the leader."""
        acknowledged, is_batch, queries = _decode(request, _LOCAL)
        if not await self.freshness.reaches(acknowledged):
            raise NotLeaderError
        may_leave = self._raft.state is not State.LEADER and bool(self._raft.leader.address)
        return await (self.queries if is_batch else self.query)(queries, context, may_leave=may_leave)

    async def query(self, request: bytes, context: object, *, may_leave: bool = False) -> bytes:
        query, earliest = _decode_query(request), self._clock.earliest()
        needs_leader = self._needs_leader(query)
        joins_round = needs_leader and self.leadership.is_confirmed and self._is_quick(query)
        response = await self._rounds.run(partial(self._run_query, earliest, query)) if joins_round else None
        if response is None:
            await self._wait_to_read(needs_leader=needs_leader, is_confirmed=joins_round, may_leave=may_leave)
            response = await self._thread.begin(self._run_query, earliest, query)
        if response == _NEEDS_TICK:
            await self._advance_clock(earliest)
            response = await self._thread.begin(self._run_query, -inf, query)
        return response

    async def queries(self, request: bytes, context: object, *, may_leave: bool = False) -> bytes:
        """Runs queries that a client sends together, after one confirmation of leadership.

        The response omits the last ones if it would be too large or too late. The client sends these again.
        """
        queries = _each(_decode_query, _decode(request, _BATCH)[1])
        needs_leader = any(isinstance(each, Command) and self._needs_leader(each) for each in queries)
        earliest = self._clock.earliest()
        await self._wait_to_read(needs_leader=needs_leader, may_leave=may_leave)
        end, room = system.monotonic() + BATCH_OF_QUERIES, MAX_MESSAGE_BYTES // 2
        outcomes: list[Outcome] = []
        try:
            while True:
                rest = queries[len(outcomes) :]
                more, room, needs_tick = await self._thread.begin(self._run_queries, earliest, rest, room)
                outcomes += more
                if len(outcomes) == len(queries) or room < 0 or (outcomes and system.monotonic() >= end):
                    break
                if needs_tick:
                    await self._advance_clock(earliest)
                    earliest = -inf
                else:
                    await self._wait_to_read(needs_leader=needs_leader, is_confirmed=True, may_leave=may_leave)
        except RaftError:
            if not outcomes:  # The client must not retry those that have run, which may be slow.
                raise
        return msgspec.msgpack.encode((0, outcomes))

    async def _advance_clock(self, earliest: float) -> None:
        """Advances the clock of the log, and returns on the caller's next turn on the state thread."""
        await self._clock.advance(earliest)
        await self._wait_to_read(needs_leader=True, is_confirmed=True)

    def _needs_leader(self, query: Command) -> bool:
        method = READ_INDEX if query.method == READ_INDEX.name else self.machine.methods.get(query.method)
        return method is not None and not method.is_local

    def _is_quick(self, query: Command) -> bool:
        """Returns whether a method has been quick on average. A failed confirmation must not waste a long run."""
        calls = self.machine.runner.calls.get(query.method)
        return calls is not None and calls.seconds < TURN_TIME * calls.count

    def _may_read(self) -> bool:
        """Returns whether a linearizable query may see the state, once a quorum has confirmed this leader."""
        machine = self.machine
        return not (machine.interruptions.refusal or machine.is_provisional or self._guard.comparison.needs_repair)

    async def _wait_to_read(self, *, needs_leader: bool, is_confirmed: bool = False, may_leave: bool = False) -> None:
        """Returns on the caller's turn on the state thread, with a state that queries may see.

        Args:
            may_leave: Rather than wait for a slow call, send the caller to the leader.
        """
        while True:
            if needs_leader and not is_confirmed:
                await self.leadership.admit_query()
                await self._raft.read_index()
            await (self._wait_briefly() if may_leave else self._thread.wait_turn())
            self.machine.interruptions.check_refusal()
            if not (self.machine.is_provisional or (needs_leader and self._guard.comparison.needs_repair)):
                return
            needs_leader, is_confirmed = True, False  # A different node's state may win.

    async def _wait_briefly(self) -> None:
        try:
            async with asyncio.timeout(MAX_WAIT - self._thread.busy_time):
                await self._thread.wait_turn()
        except TimeoutError:
            raise NotLeaderError from None

    def _run_query(self, earliest: float, query: Command) -> bytes:
        """Returns the response, or _NEEDS_TICK if the query must not see a time before ``earliest``, but has."""
        method = self._check(query)
        response = self.machine.query(method, query.arguments, self._raft.applied_index)
        if self.machine.query_log.time_read < earliest and not method.is_local:
            return _NEEDS_TICK
        return limit_response(response, "query")

    def _run_queries(
        self, earliest: float, queries: Sequence[Command | Exception], room: int
    ) -> tuple[list[Outcome], int, bool]:
        """Runs the first queries, so that other calls need not wait for all.

        Returns their outcomes, the room left, and whether the next query needs a later time.
        """
        outcomes: list[Outcome] = []
        end, run = system.monotonic() + TURN_TIME, partial(self._run_query, earliest)
        for query in queries:
            (outcome,) = _each(run, [query])
            if outcome == _NEEDS_TICK:
                return outcomes, room, True
            room -= len(outcome) if isinstance(outcome, bytes) else 0
            if room < 0:
                break
            outcomes.append(outcome if isinstance(outcome, bytes) else to_failure(outcome, had_no_effect=True))
            if system.monotonic() > end:
                break
        return outcomes, room, False

    async def watch(self, request: bytes, context: object) -> AsyncIterator[bytes]:
        watch = _decode(request, Decoder(Watch))
        async with aclosing(self._watched.follow(watch, partial(self._check, watch))) as results:
            async for index, response in results:
                yield msgspec.msgpack.encode((index, limit_response(response, "query")))

    async def compare(self, request: bytes, context: object) -> bytes:
        return await self._guard.compare(_decode(request, Decoder(Question)))

    def state(self, request: bytes, context: object) -> AsyncIterator[bytes]:
        return self._guard.state(_decode(request, Decoder(Fetch)))

    def _check(self, query: Command | Watch) -> Method:
        if query.method == READ_INDEX.name and isinstance(query, Command) and query.arguments == NO_ARGUMENTS:
            return READ_INDEX
        try:
            method = self._method_of(query, is_command=False)
            method.check_arguments(bytes(query.arguments))
            return method
        except UpgradeNeededError as error:
            raise to_call_error(error) from None


def _each(function: Callable[[Any], T], calls: Sequence[object]) -> list[T | Exception]:
    """Applies a function to each call that is not already an error, and returns its result or refusal."""
    outcomes: list[T | Exception] = []
    for call in calls:
        try:
            outcomes.append(call if isinstance(call, Exception) else function(call))
        except _REFUSALS as error:
            outcomes.append(error)
    return outcomes


def _decode_command(request: bytes) -> Command | End:
    command: Command | End = _decode(add_tag(request), _COMMAND)
    if not command.session:
        raise ValueError("malformed request: only a leader proposes commands without a session")
    return command


def _decode_query(request: bytes) -> Command:
    return _decode(add_tag(request), _QUERY)


def _decode(request: bytes, decoder: "Decoder[T]") -> T:
    try:
        return decoder.decode(request)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"malformed request: {error}") from None


def add_to_server(kind: type, service: ObjectService, server: HandlerRegistry) -> None:
    """Registers the service under the name of its class, those of its bases, and their aliases."""
    for name, classes in service_names(kind).items():
        view = service if kind in classes else service.restricted_to(classes)
        unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        methods: dict[str, Any] = {}
        for each in ("Announce", "Command", "Commands", "Compare", "Local", "Queries", "Query", "State", "Watch"):
            method = getattr(view, each.lower())
            method = method if name == kind.__name__ else partial(_under_other_name, kind, method)
            methods[each] = stream(method) if each in ("State", "Watch") else unary(method)
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(name, methods)])


def _under_other_name(kind: type, method: Callable[..., Any], request: bytes, context: CallContext) -> Any:
    if any(name == EXACT_CLASS for name, _ in context.invocation_metadata() or ()):
        raise CallError(grpc.StatusCode.UNIMPLEMENTED, f"this node runs {kind.__name__}")
    return method(request, context)
