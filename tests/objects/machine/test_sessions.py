"""Every command counts once, whoever calls: forked processes, short-lived clients, and clients that send again."""

import asyncio
import os
import threading
from dataclasses import dataclass, field
from types import SimpleNamespace

import grpc
import msgspec
import pytest

from grpc_lite.status import CallError
from pyraft_lite import CommandError, OutcomeUnknownError, Replicated, UpgradeNeededError, command, query
from pyraft_lite.clients.reasons import Reason
from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.client.proxy import make_proxy
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.machine.sessions import MAX_RESPONSE_BYTES
from pyraft_lite.objects.messages import RESPONSE_DROPPED, SESSION_ENDED, Command, End, SessionCommand
from pyraft_lite.testing import LocalCluster
from tests.objects.machine.logs import Account, Log


@dataclass
class Tally(Replicated):
    total: int = 0
    parts: list[bytes] = field(default_factory=list)

    @command
    def add(self, amount: int = 1) -> int:
        self.total += amount
        return self.total

    @command
    def keep(self, part: bytes) -> int:
        self.parts.append(part)
        return len(self.parts)

    @command
    def decode(self, data: bytes) -> str:
        return data.decode()

    @command
    def first(self) -> bytes:
        return next(iter(self.parts))

    @query
    def read(self) -> list[bytes]:
        return self.parts


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(Tally, tmp_path_factory.mktemp("nodes"), size=1) as cluster:
        yield cluster


# -- clients ----------------------------------------------------------------------------------------------------------


def test_forked_processes_have_sessions_of_their_own(cluster):
    loop = asyncio.new_event_loop()
    context = Tally.connect(cluster.addresses)
    tally = loop.run_until_complete(context.__aenter__())
    before = loop.run_until_complete(tally.add())
    children = []
    for _ in range(3):
        if child := os.fork():
            children.append(child)
            continue
        results = []
        try:
            with pytest.raises(RuntimeError, match="a forked process must not use the event loop of its parent"):
                loop.run_until_complete(tally.add())
            results += [asyncio.run(tally.add())]
            results += [asyncio.run(tally.add())]  # On another event loop.
        finally:
            os._exit(len(results))
    counts = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
    assert counts == [2, 2, 2]
    assert loop.run_until_complete(tally.add()) == before + 7
    loop.run_until_complete(context.__aexit__(None, None, None))
    loop.close()


async def test_a_client_belongs_to_its_event_loop_and_its_context(cluster):
    errors = []

    def call_from_a_thread(tally):
        try:
            asyncio.run(tally.add())
        except RuntimeError as error:
            errors.append(str(error))

    async with Tally.connect(cluster.addresses) as tally:
        thread = threading.Thread(target=call_from_a_thread, args=(tally,))
        thread.start()
        await asyncio.to_thread(thread.join)
        await tally.add()
    assert errors == ["Tally was connected on a different event loop: connect on this one"]
    with pytest.raises(RuntimeError, match="the connection to Tally is closed: make calls inside its block"):
        await tally.add()


async def test_values_that_are_too_large_are_refused_at_once(cluster):
    async with Tally.connect(cluster.addresses) as tally:
        with pytest.raises(ValueError, match=r"the arguments of keep are too large: a command of \d{7} bytes does not"):
            await tally.keep(bytes(5 << 20))
        for _ in range(3):
            await tally.keep(bytes(2 << 20))
        with pytest.raises(CommandError, match=r"the query ran, but its result is too large: \d{7} bytes"):
            await tally.read()


async def test_a_built_in_exception_with_its_own_fields_keeps_its_text(cluster):
    async with Tally.connect(cluster.addresses) as tally:
        with pytest.raises(UnicodeDecodeError, match="'utf-8' codec can't decode byte 0xff in position 0"):
            await tally.decode(b"\xff")


class Channel:
    """Answers with what a test prepares: errors are raised, other values returned."""

    failure = ""

    def connection(self):
        return SimpleNamespace(address="localhost:1")

    def __init__(self, machine, *outcomes):
        self.log = Log(machine)
        self.outcomes = list(outcomes)

    async def __aexit__(self, *_): ...

    async def attempt(self, path, data, timeout, metadata):
        if not path.endswith("Commands"):
            return self.answer(data)
        _, commands = msgspec.msgpack.decode(data, type=tuple[str, list[bytes]])
        return msgspec.msgpack.encode((1, [self.answer(each) for each in commands]))

    def answer(self, data):
        request = msgspec.msgpack.decode(data, type=Command | SessionCommand | End)
        if not isinstance(request, End) and request.number and self.outcomes:
            raise self.outcomes.pop(0)
        return msgspec.msgpack.encode(self.log.apply_data(data))


async def connected(machine, *outcomes):
    client = ObjectClient(type(machine.state), "localhost:1", 10, None)
    client._own.loop = asyncio.get_running_loop()
    client._own.channel = Channel(machine, *outcomes)
    return make_proxy(type(machine.state), client)


@pytest.mark.parametrize(("reason", "is_certain"), [(Reason.NOT_ACCEPTED, True), ("", False)])
async def test_a_command_that_never_ran_is_sent_again_in_a_new_session(reason, is_certain):
    machine = ObjectMachine(Account)
    account = await connected(machine)
    assert await account.deposit(5) == 5
    account.__replicated_client__._own.channel.outcomes = [CallError(grpc.StatusCode.UNAVAILABLE, "failed", reason)]
    machine._sessions.by_token.clear()
    if is_certain:
        assert await account.deposit(5) == 10
    else:  # The node may have run it before the connection broke.
        with pytest.raises(OutcomeUnknownError, match="deposit may have taken effect: its session has expired"):
            await account.deposit(5)


async def test_a_client_ends_its_session():
    machine = ObjectMachine(Account)
    account = await connected(machine)
    await account.deposit(5)
    token = account.__replicated_client__._own.session.token
    assert token in machine._sessions.by_token
    await account.__replicated_client__.__aexit__(None, None, None)
    assert token not in machine._sessions.by_token


# -- the replicated state ---------------------------------------------------------------------------------------------


def test_late_copies_of_an_ended_session_have_no_effect():
    log = Log(ObjectMachine(Account))
    opening = Command(99)
    opened = msgspec.msgpack.decode(log.apply(opening).result)
    deposit = SessionCommand(99, 1, 1, "deposit", msgspec.Raw(msgspec.msgpack.encode((5, False))), opened)
    assert log.apply(deposit).error == ""
    log.apply(End(99, opened))
    log.apply(opening)
    assert log.apply(deposit).error == SESSION_ENDED
    assert log.machine.state.balance == 5


def test_responses_take_limited_memory_but_their_commands_never_run_again():
    log = Log(ObjectMachine(Tally))
    for number in range(1, 40):
        log.call(number, "keep", bytes(10))
    sessions = log.machine._sessions
    session = sessions.by_token[log.session]
    for number in range(1, 40):
        sessions.keep(session, number, bytes(MAX_RESPONSE_BYTES // 30), may_drop=True)
    assert sum(map(len, session.responses.values())) <= MAX_RESPONSE_BYTES
    assert log.call(1, "keep", bytes(10)) == (RESPONSE_DROPPED,)
    assert len(log.machine.state.parts) == 39


def test_a_parameter_that_the_leader_lacks_needs_an_upgrade():
    machine = ObjectMachine(Account)
    with pytest.raises(UpgradeNeededError, match="different version of deposit: it has only 2 parameters"):
        machine.check("deposit", msgspec.Raw(msgspec.msgpack.encode((1, False, 3))), is_command=True)


# -- the rules of earlier versions ------------------------------------------------------------------------------------


def test_clusters_change_the_rules_when_the_log_says_so():
    log = Log(ObjectMachine(Account, ClusterVersion.FIRST))
    assert log.apply(SessionCommand(log.session, 1, 1, "deposit", msgspec.Raw(b"\x91\x05"), 1)).error == "ValueError"
    assert log.apply(Command(log.session, 1, 1, "(rules 2)")).error == ""
    assert log.machine.version is ClusterVersion.EXACT_STATE
    assert log.call(2, "deposit", 5) == 5
