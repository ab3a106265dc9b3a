"""Replicated objects without a network: what the log does to the state."""

from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from pyraft_lite import CommandError, Replicated, UpgradeNeededError, command, query
from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.exceptions import to_exception
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.machine.sessions import MAX_SESSIONS, MAX_UNCONFIRMED, SESSION_TIMEOUT
from pyraft_lite.objects.messages import RESPONSE_DROPPED, SESSION_ENDED, Command, Response
from pyraft_lite.objects.methods import Method
from tests.objects.machine.logs import Account, Log, snapshot_of


@pytest.fixture
def log() -> Log:
    return Log(ObjectMachine(Account))


def test_a_repeated_command_runs_once(log: Log) -> None:
    assert log.call(1, "deposit", 5) == 5
    assert log.call(2, "deposit", 1, twice=True) == 7
    assert log.call(1, "deposit", 5) == 5
    assert log.call(3, "deposit", 0) == 7


def test_a_late_copy_of_a_confirmed_command_does_not_run(log: Log) -> None:
    log.call(1, "deposit", 5)
    assert log.call(3, "deposit", 1, confirmed=3) == 6
    assert log.call(1, "deposit", 5) == log.call(2, "deposit", 5) == (RESPONSE_DROPPED,)
    assert log.call(4, "deposit", 0) == 6


def test_a_client_that_confirms_nothing_uses_limited_memory(log: Log) -> None:
    for number in range(1, MAX_UNCONFIRMED + 2):
        log.call(number, "deposit", 1)
    assert log.call(1, "deposit", 1) == (RESPONSE_DROPPED,)
    assert log.call(2, "deposit", 1) == 2
    assert log.call(MAX_UNCONFIRMED + 2, "deposit", 0, confirmed=2**64 - 1) == (RESPONSE_DROPPED,)


def test_a_session_ends_by_the_clock_of_the_log(log: Log) -> None:
    log.call(1, "deposit", 5)
    log.time += SESSION_TIMEOUT
    assert log.call(2, "deposit", 5) == 10
    log.time += SESSION_TIMEOUT + 1
    assert log.call(3, "deposit", 5) == (SESSION_ENDED,)
    log.session = log.open()
    assert log.call(1, "deposit", 0) == 10


def test_the_session_that_was_idle_the_longest_makes_room(log: Log) -> None:
    second = log.open()
    log.call(1, "deposit", 1)
    for _ in range(MAX_SESSIONS - 1):
        log.open()
    log.call(2, "deposit", 1)  # Ends a session, before it runs.
    assert log.call(3, "deposit", 1) == 3
    log.session = second
    assert log.call(1, "deposit", 1) == (SESSION_ENDED,)


@pytest.mark.parametrize("version", [ClusterVersion.FIRST, ClusterVersion.EXACT_STATE])
def test_a_command_that_called_another_before_version_4_still_fails_in_a_replay(version) -> None:
    log = Log(ObjectMachine(Careless, version))
    assert log.call(1, "call_another") == (
        "TypeError",
        "halve must be called on the object that Careless.connect returns; for use in other commands, "
        "move its code to a method without decorator",
    )
    assert log.machine.state.count == 0


def test_an_exception_reaches_the_caller_and_changes_no_later_command(log: Log) -> None:
    assert log.call(1, "deposit", -1) == ("ValueError", "negative", -1)
    assert log.call(2, "deposit", 1) == 1


@dataclass
class Careless(Replicated):
    count: int = 0
    names: dict[str, str] = field(default_factory=dict)

    @command
    def fail(self, with_: Any) -> None:
        raise ValueError(with_ * 2**63)

    @command
    def recurse(self) -> None:
        Careless.recurse_again(self)

    def recurse_again(self) -> None:
        self.recurse_again()

    @query
    def look(self) -> None:
        self.recurse_again()

    @command
    def answer(self) -> Any:
        return object()

    @command
    def rename(self, name: Any) -> None:
        self.names[name] = name

    @command
    def call_another(self) -> None:
        self.halve()  # type: ignore[unused-coroutine]

    @command
    def halve(self) -> None:
        self.count = 0.5  # type: ignore[assignment]


def test_a_result_that_cannot_be_encoded_is_an_error() -> None:
    log = Log(ObjectMachine(Careless))
    assert log.call(1, "fail", 2) == ("ValueError", str(2**64))
    assert log.call(2, "answer")[0] == "CommandError"
    assert log.call(3, "fail", 0) == ("ValueError", 0)


def test_a_recursion_error_of_a_query_reaches_its_caller() -> None:
    """The node goes on: others may watch other queries."""
    machine = ObjectMachine(Careless)
    response = machine.query(machine.methods["look"], msgspec.Raw(b"\x90"))
    assert msgspec.msgpack.decode(response, type=Response).error == "RecursionError"


@pytest.mark.parametrize(
    ("method", "arguments", "text"),
    [("halve", (), "Careless.count does not match"), ("rename", (3,), "Careless.names does not match")],
)
def test_by_the_older_rules_a_state_must_match_its_annotations(method, arguments, text):
    log = Log(ObjectMachine(Careless, ClusterVersion.FIRST))
    snapshot_of(log.machine)
    log.call(1, method, *arguments)
    with pytest.raises(TypeError, match=text):
        snapshot_of(log.machine)


async def test_an_object_shows_its_state_and_a_connected_one_its_nodes() -> None:
    assert repr(Account(3)) == "Account(balance=3, draws=[])"
    async with Account.connect("localhost:1") as account:
        assert repr(account) == "<Account on localhost:1>"


def test_nodes_draw_the_same_numbers_and_time_never_goes_back(log: Log) -> None:
    other = Log(ObjectMachine(Account))
    draws = log.call(1, "draw"), log.call(2, "draw")
    assert draws == (other.call(1, "draw"), other.call(2, "draw"))
    assert draws[0] != draws[1]
    log.time -= 100
    assert log.call(3, "draw")[1] == draws[0][1] == 1000


def test_a_snapshot_holds_fields_sessions_and_clock(log: Log) -> None:
    log.call(1, "deposit", 5)
    log.call(2, "draw")
    log.machine.restore(snapshot_of(log.machine))
    assert log.call(1, "deposit", 5) == 5
    log.time -= 100
    assert log.call(3, "draw")[1] == 1000
    assert log.call(4, "deposit", 0) == 5


@dataclass
class Newer(Account):
    limit: int = 100


def test_a_new_version_reads_old_snapshots_and_an_old_one_refuses_new_fields(log: Log) -> None:
    log.call(1, "deposit", 5)
    newer = ObjectMachine(Newer)
    newer.restore(snapshot_of(log.machine))
    assert (newer.state.balance, newer.state.limit) == (5, 100)  # type: ignore[attr-defined]
    newer.state.limit = 50  # type: ignore[attr-defined]
    with pytest.raises(StorageError, match=r"the field Account\.limit, which this version of the program lacks"):
        log.machine.restore(snapshot_of(newer))


def test_a_command_that_this_version_lacks_stops_the_node(log: Log) -> None:
    with pytest.raises(StorageError, match="a command that this version of the program lacks: 'withdraw'; install"):
        log.apply(Command(log.session, 1, method="withdraw"))
    with pytest.raises(StorageError, match=r"lacks: .* version of deposit: it has only 2 parameters"):
        log.apply(Command(log.session, 1, method="deposit", arguments=msgspec.Raw(b"\x93\x01\xc2\x01")))


@pytest.mark.parametrize("data", [b"", b"\xc1", b"words", b"\x91" * 100_000])
def test_an_entry_that_is_no_command_has_no_effect(log: Log, data: bytes) -> None:
    assert log.apply_data(data).error == "ValueError"
    assert log.call(1, "deposit", 5) == 5


@pytest.mark.parametrize(
    ("method", "arguments", "reason"),
    [
        ("deposit", b"\x90", "invalid arguments of deposit: "),
        ("deposit", b"\x91\xa1x", "invalid arguments of deposit: Expected `int`, got `str` - at `amount`"),
        ("keep", b"\x91" * 101 + b"\xc0", "nested more than 100 levels deep"),
        ("keep", b"\x81\xa1x" * 101 + b"\xc0", "nested more than 100 levels deep"),
        ("keep", b"\x91" * 2000 + b"\xc0", "nested more than 100 levels deep"),
        ("keep", b"", "invalid arguments of keep"),
    ],
)
def test_a_bad_call_does_not_enter_the_log(log: Log, method: str, arguments: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        log.machine.check(method, msgspec.Raw(arguments), is_command=True)


def test_a_command_and_a_query_do_not_pass_for_each_other(log: Log) -> None:
    with pytest.raises(UpgradeNeededError, match="has no query 'draw'"):
        log.machine.check("draw", msgspec.Raw(b"\x90"), is_command=False)
    with pytest.raises(UpgradeNeededError, match="has no command 'read'"):
        log.machine.check("read", msgspec.Raw(b"\x90"), is_command=True)


def test_what_passes_the_check_can_be_decoded_on_every_node(log: Log) -> None:
    deepest = b"\x91" * 99 + b"\xc0"
    log.machine.check("keep", msgspec.Raw(deepest), is_command=True)

    def decode(depth: int) -> None:
        if depth:
            decode(depth - 1)
        else:
            log.machine.methods["keep"].decode_arguments(deepest)

    decode(500)


def test_arguments_are_checked_where_the_call_is_written() -> None:
    method = ObjectMachine(Account).methods["deposit"]
    with pytest.raises(TypeError, match="invalid arguments of deposit: amount: expected int, got str"):
        method.encode_arguments(("5",), {})
    with pytest.raises(TypeError, match="missing a required argument: 'amount'"):
        method.encode_arguments((), {})


def test_methods_need_named_parameters() -> None:
    def spread(self: Account, *amounts: int) -> None: ...

    with pytest.raises(TypeError, match=r"spread: parameter \*amounts: int is not supported"):
        Method(spread, is_command=True)


class EmptyAccountError(Exception):
    pass


class PickyError(Exception):
    def __init__(self, one: int, other: int) -> None:
        super().__init__(one + other)


def test_the_client_raises_what_the_method_raised() -> None:
    known, own = to_exception(Careless, "KeyError", ["x"]), to_exception(Careless, "EmptyAccountError", [])
    assert (type(known), known.args) == (KeyError, ("x",))
    assert type(own) is EmptyAccountError
    picky = to_exception(Careless, "PickyError", [3])
    assert (type(picky), str(picky)) == (PickyError, "3")
    unknown = to_exception(Careless, "Foreign", ["x", 1])
    assert (type(unknown), str(unknown)) == (CommandError, "Foreign: x: 1")
    assert type(to_exception(Careless, "SystemExit", [])) is CommandError


async def test_a_command_needs_a_connection() -> None:
    with pytest.raises(TypeError, match=r"deposit must be called on the object that Account\.connect returns"):
        await Account().deposit(5)
