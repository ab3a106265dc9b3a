"""The state machine behind a replicated object.

A client sends a command again if it gets no response. So that the command takes effect only once, the client opens a
session through the log and numbers its commands. The state machine keeps the responses that the client has not
confirmed, and returns them to repeated commands (see "Client interaction" in the Raft dissertation, 6.3).
"""

import logging
from asyncio import CancelledError
from collections.abc import Sized
from itertools import chain
from typing import Any, BinaryIO, get_type_hints

import msgpack
import msgspec

from grpc_lite import system
from pyraft_lite.core.entry import NANOSECONDS, Entry
from pyraft_lite.core.errors import RaftError, StorageError
from pyraft_lite.objects.base import Base, Log
from pyraft_lite.objects.codec.classes import check_declaration, defaults_of
from pyraft_lite.objects.codec.state import StateCodec
from pyraft_lite.objects.errors import CommandError, UpgradeNeededError, describe
from pyraft_lite.objects.messages import (
    NEW_RULES,
    RESPONSE_DROPPED,
    SESSION_ENDED,
    TIMERS,
    Announcement,
    Command,
    End,
    Response,
    SessionCommand,
    add_tag,
    decode_entry,
    decode_older_entry,
)
from pyraft_lite.objects.methods import Method, methods_of
from pyraft_lite.objects.methods import encode as encode_value
from pyraft_lite.objects.server.sessions import Session, Sessions
from pyraft_lite.objects.server.snapshot import ObjectSnapshot, split_snapshot
from pyraft_lite.program.logs import escape_control

SECONDS_PER_OBJECT = 2e-6
"""About how long it takes to encode a small object."""

MAX_NESTING = 100
"""Levels of lists and maps in the arguments of a command."""

_RAISED = Exception, CancelledError, SystemExit
"""What the application's code may raise. The last two would end the event loop."""

logger = logging.getLogger("node")

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class ObjectMachine:
    """An FSM that runs the commands of a replicated object.

    Args:
        rules: The rules at the beginning of the log.

    Attributes:
        methods: The commands and queries of this version, by name.
        announced: The latest announcement of each node, by id.
        state: The object.
        rules: The rules that the nodes follow.
        codec: Encodes and decodes the object.

    Raises:
        TypeError: The class is declared wrongly, or a field of the object cannot be stored.
    """

    def __init__(self, kind: type[Base], rules: int = 2) -> None:
        check_declaration(kind)
        self.methods = methods_of(kind)
        self.announced: dict[str, Announcement] = {}
        self._kind = kind
        get_type_hints(kind)  # Fails if an annotation is invalid.
        self.state = kind()
        self.rules = rules
        self.codec = StateCodec(self.state)
        self._is_interrupted = False
        self._time, self._time_from = 0.0, 0.0  # The time of the last entry, and when it ran.
        self._index = 0  # Of the last entry that this process has applied.
        self._sessions = Sessions()

    def check(self, name: str, arguments: msgspec.Raw, *, is_command: bool) -> Method:
        """Checks a call before it runs or enters the log, and returns its method.

        Raises:
            UpgradeNeededError: There is no such command or query.
            ValueError: The arguments do not fit.
        """
        method = self.methods.get(name)
        # A command must not run as a query, which would change the state of one node.
        if method is None or method.is_command is not is_command:
            kind = "command" if is_command else "query"
            raise UpgradeNeededError(f"{self._kind.__name__} has no {kind} {name!r} in the version of the leader")
        data = bytes(arguments)
        if len(data) > MAX_NESTING:  # Each level has at least one byte.
            _check_nesting(data)
        try:
            method.decode_arguments(data)
        except ValueError:
            if method.has_fewer_parameters(data):
                text = f"{name} has only {method.parameters} parameters in the version of the leader"
                raise UpgradeNeededError(text) from None
            raise
        return method

    def query(self, method: Method, arguments: msgspec.Raw, applied: int = 0) -> bytes:
        """Runs a query, which sees the latest index, and the time of the latest command (G5).

        Args:
            applied: The node's applied index, which this machine does not know after a restore.
        """
        self.state.log = Log(max(self._index, applied), self._time)
        return self._run(method, method.decode_arguments(arguments))

    def apply(self, entry: Entry) -> bytes:
        self._time, self._time_from = max(self._time, entry.appended_at / NANOSECONDS), system.monotonic()
        self._index = entry.index
        self._sessions.end_idle(self._time)
        try:
            command = (decode_entry if self.rules > 1 else decode_older_entry)(add_tag(entry.data))
        except msgspec.DecodeError as error:  # From ``raftadmin apply_log``, which checks nothing.
            return _encode(Response(error="ValueError", details=(f"malformed command: {error}",)))
        if isinstance(command, Announcement):
            self.announced[command.node] = command
            return _encode(Response())
        if isinstance(command, End):
            return _encode(Response(msgspec.Raw(_encode(self._sessions.end(command.session, command.opened)))))
        if not command.session:
            return self._run_timed(command, entry.index)
        if not command.number:
            opened = self._sessions.open(command.session, entry.index if self.rules > 1 else 0, self._time)
            return _encode(Response(msgspec.Raw(_encode(opened or None))))
        opened = command.opened if isinstance(command, SessionCommand) else 0
        session = self._sessions.find(command.session, opened, self._time)
        if session is None:
            return _encode(Response(error=SESSION_ENDED))
        self._sessions.confirm(session, command.confirmed)
        if command.number < session.confirmed:  # A repeated command that arrived late.
            return _encode(Response(error=RESPONSE_DROPPED if self.rules > 1 else SESSION_ENDED))
        response = session.responses.get(command.number)
        if response is None:
            response = self.run_command(command, entry.index, self._time)
            self._sessions.keep(session, command.number, response, may_drop=self.rules > 1)
        return response or _encode(Response(error=RESPONSE_DROPPED))

    @property
    def time(self) -> float:
        """The clock of the log, if this node leads. After a clock that was ahead, it advances at half speed."""
        return max(system.unix_time(), self._time + (system.monotonic() - self._time_from) / 2)

    def due(self, time: float) -> list[Command]:
        """Returns the timed commands that have something to do in a period in which they have not run.

        Their numbers are the beginnings of the periods in milliseconds, which other versions of the class understand.
        """
        last = self.announced[TIMERS].commands if TIMERS in self.announced else {}
        timed = [each for each in self.methods.values() if each.every]
        begins = {each: int(time // each.every * each.every * 1000) for each in timed}
        due = [each for each in timed if begins[each] > last.get(each.name, 0)]
        if due:
            self.state.log = Log(self._index, time)
        return [Command(0, begins[each], 0, each.name) for each in due if self._has_work(each)]

    def _has_work(self, method: Method) -> bool:
        try:
            return bool(method.when(self.state))
        except _RAISED as error:
            logger.error("the condition of the timed command %s raised %s", method.name, escape_control(repr(error)))
            return False

    def _run_timed(self, command: Command, index: int) -> bytes:
        """Runs a timed command once per period, though several leaders may propose it."""
        last = self.announced.get(TIMERS, Announcement(TIMERS, {})).commands
        if command.number <= last.get(command.method, 0):
            return _encode(Response())
        self.announced[TIMERS] = Announcement(TIMERS, last | {command.method: command.number})
        return self.run_command(command, index, self._time)

    @property
    def snapshot_time(self) -> float:
        """Seconds that a snapshot will take, by the number of objects in the fields."""
        return SECONDS_PER_OBJECT * sum(len(each) for each in vars(self.state).values() if isinstance(each, Sized))

    def interrupt_snapshot(self) -> None:
        self._is_interrupted = True

    def _check_interrupted(self) -> None:
        if self._is_interrupted:
            self._is_interrupted = False
            raise RaftError("interrupted, since this node may lead")

    def snapshot(self) -> ObjectSnapshot:
        others = self._time, self._sessions.by_token, self.announced
        if self.rules > 1:
            return ObjectSnapshot(
                (*map(_encode, (NEW_RULES, *others)), *self.codec.encode(self.state, self._check_interrupted))
            )
        fields = {name: getattr(self.state, name) for name in defaults_of(self._kind)}
        return ObjectSnapshot((*map(_encode, ([*fields], *others, fields)),), self._kind)

    def restore(self, source: BinaryIO) -> None:
        head, time, sessions, announced, *state = split_snapshot(source.read())
        names = _decode(head)  # Of the fields, by the rules 1.
        if names == NEW_RULES:
            restored = self.codec.decode(state)
        elif unknown := sorted(set(names) - set(defaults_of(self._kind))):
            text = f"the snapshot has the field {unknown[0]!r}, which this version of the program lacks"
            raise StorageError(f"{text}; install a newer version")
        else:
            restored = _decode(state[0], type=self._kind)
        self.rules = 2 if names == NEW_RULES else 1
        self._time, self._time_from = _decode(time), system.monotonic()
        self.state = restored  # After the time, since queries run on another thread meanwhile.
        self._sessions = Sessions(_decode(sessions, type=dict[int, Session]))
        self.announced = _decode(announced, type=dict[str, Announcement])

    def run_command(self, command: Command, index: int, time: float) -> bytes:
        """Runs a command whose place in the log is ``index`` and ``time``, and returns the encoded response."""
        if command.method == NEW_RULES:
            self.rules = 2
            return _encode(Response())
        method, arguments = self._find(command)
        self._index, self._time = index, time
        self.state.log = Log(index, time)
        return self._run(method, arguments)

    def _find(self, command: Command) -> tuple[Method, dict[str, Any]]:
        """Returns the method and arguments of a command.

        The leader has checked them. If they are unknown here, this node is out of date. It must stop, since the other
        nodes run the command.
        """
        try:
            method = self.methods[command.method]
            return method, method.decode_arguments(command.arguments)
        except (KeyError, ValueError) as error:
            text = f"the log has a command that this version of the program lacks: {error}"
            raise StorageError(f"{text}; install a newer version") from None

    def _run(self, method: Method, arguments: dict[str, Any]) -> bytes:
        try:
            result = method.function(self.state, **arguments)
        except _RAISED as error:
            if method.is_command and isinstance(error, MemoryError | RecursionError):
                raise  # Other nodes may not run out of memory, so the states would differ.
            return self._encode_error(error)
        try:
            return _encode(Response(msgspec.Raw(encode_value(result))))
        except Exception as error:
            return self._encode_error(CommandError(f"{method.name} ran, but its result cannot be encoded: {error}"))

    def _encode_error(self, error: BaseException) -> bytes:
        name = type(error).__name__
        try:
            name, details = describe(self._kind, error)
            return _encode(Response(error=name, details=tuple(details)))
        except Exception:  # For example a number of more than 64 bits.
            return _encode(Response(error=name))


def log_error(command: Command, response: bytes) -> None:
    """Logs the exception that a timed command raised, which has no caller."""
    outcome = _decode(response, type=Response)
    if outcome.error:
        text = f"{outcome.error}: {', '.join(map(str, outcome.details))}"
        logger.error("the timed command %s raised %s", command.method, escape_control(text))


def _check_nesting(data: bytes) -> None:
    """Checks that arguments are not nested too deeply for any node to decode."""
    try:
        # Maps become tuples, since a client could choose keys that make a dictionary slow.
        level: list[Any] = [msgpack.unpackb(data, use_list=False, object_pairs_hook=lambda pairs: tuple(chain(*pairs)))]
    except ValueError as error:
        raise ValueError(f"malformed arguments: {error or type(error).__name__}") from None
    for _ in range(MAX_NESTING):
        level = [*chain(*(each for each in level if isinstance(each, tuple)))]
    if level:
        raise ValueError(f"the arguments are nested more than {MAX_NESTING} levels deep")
