"""A client decides by reason codes, whatever the texts say."""

import asyncio
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

import msgspec
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.server.admission import CallLimit
from grpc_lite.server.engines import ENGINES
from grpc_lite.status import CallError
from pyraft_lite import OutcomeUnknownError, Replicated, UpgradeNeededError, command, query
from pyraft_lite.clients.backoff import Backoff
from pyraft_lite.clients.reasons import NO_EFFECT
from pyraft_lite.core import errors
from pyraft_lite.objects.client.sending import Sender
from pyraft_lite.objects.hosting import serving
from pyraft_lite.objects.testing.simulation import play
from pyraft_lite.pb.raft_calls_pb2 import CallRequest
from pyraft_lite.pb.raft_calls_pb2_grpc import CallsStub
from pyraft_lite.runtime import Raft
from pyraft_lite.testing.processes import free_ports
from tests.support.timing import set_probe_interval

FAILURES = errors.NotLeaderError, errors.TransferInProgressError, errors.DiskFullError, errors.LeadershipLostError

MISLEADING = "node is not the leader", "waiting for a new cluster version"


@dataclass
class Tally(Replicated):
    count: int = 0

    @command
    def add(self, step: int = 1) -> int:
        self.count += step
        return self.count

    @query
    def read(self) -> int:
        return self.count


class Newer:
    @dataclass
    class Tally(Replicated):
        @query
        def read(self, scale: int = 1) -> int:
            raise NotImplementedError


@pytest.fixture(params=MISLEADING)
def wording(request, monkeypatch):
    """Replaces all texts. An error with a reason then gets the text of a different error."""
    create = CallError.__init__

    def reword(error, code, details, reason="", **metadata):
        create(error, code, request.param if reason else "reworded", reason, **metadata)

    monkeypatch.setattr(CallError, "__init__", reword)


@pytest.fixture(params=["batch", "single"])
def framing(request, monkeypatch):
    """A batch has its reasons in the response, and a single call in the trailers."""
    if request.param == "single":
        monkeypatch.setattr(Sender, "send", Sender._send_single)


def with_tally(story):
    async def run(world):
        await world.form()
        await asyncio.sleep(1)
        async with Tally.connect(world.target, timeout=2) as tally:
            await story(world, tally)

    assert not play(run, [partial(serving.run, Tally)]).loop.errors


def failing_with(*failures):
    """Lets Raft fail the next attempts of ``add``."""
    pending, propose = [*failures], Raft.propose

    def fail(raft, entry, on_done, *rest):
        if msgspec.msgpack.decode(entry)[4:5] == ["add"]:
            on_done(pending.pop(0)())
        else:
            propose(raft, entry, on_done, *rest)

    return patch.object(Raft, "propose", fail)


@pytest.fixture(scope="class", params=ENGINES)
def node(request, tmp_path_factory):
    """The address of a real node, and the client in its process."""
    address, data = f"127.0.0.1:{free_ports(1)[0]}", tmp_path_factory.mktemp("node")
    with Tally.node(address, data=data, bootstrap=True, grpc_engine=request.param, timeout=30) as embedded:
        yield address, embedded


@pytest.mark.usefixtures("wording")
class TestRealNode:
    @pytest.fixture(autouse=True)
    def long_timeouts(self, monkeypatch):
        set_probe_interval(monkeypatch, 1000)
        monkeypatch.setattr("grpc_lite.client.connection.CONNECT_TIMEOUT", 1000)

    @pytest.mark.usefixtures("framing")
    def test_a_client_knows_whether_an_attempt_may_have_run(self, node, monkeypatch):
        """G3: a rejected retry raises its own error only if the first attempt had no effect either."""
        monkeypatch.setattr(Backoff, "after", lambda *_: 0.001)
        address, embedded = node
        with Tally.connect(address, 30) as remote:
            for tally in (embedded, remote):
                tally.add()
                for failure in FAILURES:
                    expected = ValueError if failure.had_no_effect else OutcomeUnknownError
                    with failing_with(failure, errors.CommandTooLargeError), pytest.raises(expected):
                        tally.add()

    async def test_a_call_beyond_a_limit_has_no_effect(self, node):
        async with Channel(node[0]) as channel:
            with patch.object(CallLimit, "is_reached", True), pytest.raises(CallError) as failed:
                await channel.unary_unary("/Tally/Command")(b"")
        assert failed.value.reason in NO_EFFECT


@pytest.mark.usefixtures("wording", "framing")
def test_a_client_omits_only_a_default_that_a_node_lacks():
    async def story(world, tally):
        await tally.add()
        world.leader.fsm.members[world.followers[0].raft.id].commands["add"] = 0
        assert await tally.add(1) == 2
        with pytest.raises(UpgradeNeededError):
            await asyncio.wait_for(tally.add(2), 0.5)
        async with Newer.Tally.connect(world.target) as newer:
            assert await newer.read(1) == await anext(newer.watch(Newer.Tally.read, 1)) == 2
            with pytest.raises(UpgradeNeededError):
                await asyncio.wait_for(newer.read(2), 0.5)

    with_tally(story)


@pytest.mark.usefixtures("wording")
def test_a_follower_forwards_the_reason_of_the_leader():
    async def story(world, tally):
        await tally.add()
        async with Channel(world.followers[0].address) as channel:
            for failure in FAILURES:
                with failing_with(failure), pytest.raises(CallError) as failed:
                    await CallsStub(channel).Call(CallRequest(method="add"))
                assert (failed.value.reason in NO_EFFECT) is failure.had_no_effect

    with_tally(story)
