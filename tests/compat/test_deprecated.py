"""Names and functions of earlier versions, which today's provide."""

import asyncio
import json
import re
import sys
from collections.abc import AsyncIterator
from importlib import import_module
from pathlib import Path
from random import Random
from unittest.mock import AsyncMock

import grpc
import pytest

from pyraft_lite import Node, NodeOptions
from pyraft_lite.core.configuration import Configuration, Server
from pyraft_lite.core.effects import HardState, StoreWrite
from pyraft_lite.core.errors import StorageError
from pyraft_lite.core.messages import Peer
from pyraft_lite.deprecated.generators import ReplicatedService
from pyraft_lite.deprecated.names import MODULES, NAMES
from pyraft_lite.deprecated.rpc import LeaderClient, channel_options, grpc_target, stream_to_leader
from pyraft_lite.deprecated.sim import draw_profile, shrink
from pyraft_lite.deprecated.storage import LmdbStore, MemorySnapshotStore, MemoryStore
from pyraft_lite.program.security import Security
from pyraft_lite.runtime import Config, Raft, Settings, State, bootstrap_cluster, has_existing_state, recover_cluster
from pyraft_lite.sim import PROFILES, Profile, Read, Simulation, Violation, Write
from pyraft_lite.sim.workload import AppendLists
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from pyraft_lite.transport.grpc_transport import Deadlines, GrpcTransport
from raftexample.pb.example_pb2 import AddWordRequest, AddWordResponse, AddWordsRequest
from raftexample.pb.example_pb2_grpc import ExampleStub
from tests.clients.test_leader_stream import TEN, Streams
from tests.clients.words import Words
from tests.node.scripted_raft import serving
from tests.runtime.raft_cluster import Journal
from tests.sim.mutants import MUTANTS
from tests.support.platforms import needs_linux

THREE = Configuration((Server("a", "localhost:1"),))


@pytest.mark.parametrize("name", MODULES)
def test_an_earlier_module_has_the_names_of_its_provider(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, name, raising=False)
    with pytest.warns(DeprecationWarning, match=f"^{name} is deprecated since {MODULES[name].since}: use .+"):
        earlier = vars(import_module(name))
    provided = vars(import_module(MODULES[name].provider))
    assert all(earlier[each] is provided[each] for each in provided if not each.startswith("__"))


@pytest.mark.parametrize("name", NAMES)
def test_an_earlier_name_is_found_where_it_was(name: str) -> None:
    module, _, attribute = name.rpartition(".")
    with pytest.warns(DeprecationWarning, match=f"^{name} is deprecated since {NAMES[name].since}: use .+") as warned:
        getattr(import_module(module), attribute)
    assert warned[0].filename == __file__


def test_a_name_that_never_existed_is_an_error() -> None:
    with pytest.raises(ImportError):
        import_module("pyraft_lite.rpc.other")
    with pytest.raises(AttributeError, match=r"module 'pyraft_lite\.storage' has no attribute 'Other'"):
        _ = import_module("pyraft_lite.storage").Other


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
async def test_a_node_runs_in_memory_with_a_store_for_the_log_and_for_the_hard_state() -> None:
    store, snapshots, journal = MemoryStore(), MemorySnapshotStore(retain=2), Journal()
    assert not has_existing_state(store, store, snapshots)  # type: ignore[arg-type,call-arg]
    bootstrap_cluster(store, store, snapshots, THREE)  # type: ignore[arg-type,call-arg]
    assert has_existing_state(log=store, stable=store, snapshots=snapshots)  # type: ignore[call-arg]
    config = Config(local_id="a", local_address="localhost:1", settings=Settings(heartbeat_timeout=0.5))
    raft = Raft(config, journal, store, store, snapshots, GrpcTransport(Peer("a", "localhost:1")))  # type: ignore[call-arg,arg-type]
    await raft.start()
    leads = asyncio.Event()
    raft.observe(lambda now: leads.set() if now.state is State.LEADER else None)
    await leads.wait()
    await raft.apply(b"command")
    await raft.snapshot()
    assert journal.commands == [b"command"]
    assert len(snapshots.list()) == 1
    await raft.shutdown()
    store.close()


def test_a_recovery_accepts_the_state_machine_that_it_needed() -> None:
    store, snapshots = MemoryStore(), MemorySnapshotStore()
    bootstrap_cluster(store, snapshots, THREE)
    for arguments in ((Journal(), store, store, snapshots, THREE), (Journal(), store, snapshots, THREE)):
        with pytest.warns(DeprecationWarning, match="use the arguments store, snapshots, configuration"):
            recover_cluster(*arguments)
    with pytest.warns(DeprecationWarning, match="use the arguments store, snapshots, configuration"):
        recover_cluster(fsm=Journal(), log=store, stable=store, snapshots=snapshots, configuration=THREE)  # type: ignore[call-arg]
    assert store.configurations() == [1]
    store.close()


def test_a_transport_accepts_its_node_before_the_deadlines() -> None:
    deadlines = Deadlines(control=2)
    with pytest.warns(DeprecationWarning, match=r"since 0\.2\.0: use the arguments deadlines, tls") as warned:
        assert GrpcTransport(Peer("a", "localhost:1"), deadlines)._deadlines is deadlines
    assert warned[0].filename == __file__


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_separate_store_with_a_vote_is_rejected() -> None:
    log, stable, snapshots = MemoryStore(), MemoryStore(), MemorySnapshotStore()
    assert not has_existing_state(log, stable, snapshots)
    stable.write(StoreWrite(hard_state=HardState(1, "b")))
    with pytest.raises(TypeError, match="pass one store"):
        has_existing_state(log, stable, snapshots)
    log.close()
    stable.close()


def test_a_call_that_matches_no_signature_is_a_type_error() -> None:
    with pytest.raises(TypeError, match=r"has_existing_state\(\) missing 2 required"):
        has_existing_state()


@needs_linux("/dev/shm")
def test_memory_stores_need_no_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    store, snapshots = MemoryStore(), MemorySnapshotStore()
    bootstrap_cluster(store, snapshots, THREE)
    assert has_existing_state(store, snapshots)
    store.close()


def test_a_store_that_names_no_node_belongs_to_the_next_one(tmp_path: Path) -> None:
    LmdbStore(tmp_path).close()
    store = JournaledStore(tmp_path, "a")
    store.write(StoreWrite(truncate_from=1))
    store.close()
    with pytest.raises(StorageError, match="holds the data of node a, not of b"):
        JournaledStore(tmp_path, "b")
    LmdbStore(tmp_path).close()


def test_a_snapshot_store_has_the_methods_of_earlier_versions(tmp_path: Path) -> None:
    store = FileSnapshotStore(tmp_path)
    with pytest.warns(DeprecationWarning, match=r"FileSnapshotStore\.create is deprecated since 0\.2\.0: use"):
        sink = store.create(index=7, term=2, configuration=THREE, configuration_index=1)
    sink.write(b"one\ntwo")
    created = sink.close()
    with pytest.warns(DeprecationWarning, match="use list") as warned:
        meta, state = store.open(created.id)
    assert warned[0].filename == __file__
    assert (meta, state.read()) == (created, b"one\ntwo")  # type: ignore[comparison-overlap,attr-defined]
    source = store.stream(created.id)
    assert (source.read(3), source.read(9), source.read(1)) == (b"one", b"\ntwo", b"")
    source.close()
    with store.open(created.id) as file:
        assert [*file] == [b"one\n", b"two"]


async def test_a_node_gives_its_security_to_a_service_of_generators_and_closes_it(tmp_path: Path) -> None:
    config, security = Config(local_id="a", local_address="localhost:1"), Security(peer_names=frozenset({"node"}))
    options = NodeOptions(raft=config, directory=tmp_path, listen="localhost:0", security=security, owns_process=False)
    async with Node(options, Journal()) as node:
        service = ReplicatedService(node.raft)
        service.close = AsyncMock()
        node.add_service("Service", service, lambda *_: None)
        assert service.security is security
    service.close.assert_awaited_once()


# -- clients --------------------------------------------------------------------------------------------------------


def following(*addresses: str) -> grpc.aio.Channel:
    target = grpc_target("multi:///" + ",".join(addresses))
    return grpc.aio.insecure_channel(target, options=channel_options("Example"))


async def words(*some: str) -> AsyncIterator[AddWordsRequest]:
    for word in some:
        yield AddWordsRequest(words=[word])


async def added(channel: grpc.aio.Channel, *some: str, timeout: float = 20, window: int = 4) -> list[str]:
    """Returns the words that were acknowledged."""
    answers = stream_to_leader(ExampleStub(channel).AddWords, words(*some), timeout=timeout, window=window)
    return [request.words[0] async for request, _ in answers]


async def test_a_client_calls_the_leader() -> None:
    service = Words(grpc.StatusCode.UNAVAILABLE)
    async with serving(service.raft, service) as address, LeaderClient(address, "Example") as client:
        response = await client.call("/Example/AddWord", AddWordRequest(word="one").SerializeToString(), timeout=20)
    assert AddWordResponse.FromString(response).commit_index == 1


async def test_a_stream_continues_with_the_requests_without_a_response() -> None:
    service = Streams((0, grpc.StatusCode.UNAVAILABLE), (3, grpc.StatusCode.RESOURCE_EXHAUSTED))
    async with serving(service.raft, service) as address, following(address) as channel:
        assert await added(channel, *TEN) == TEN
        assert await added(channel) == []
    assert service.log == TEN
    assert service.streams == 3


async def test_a_stream_ends_with_the_status_of_a_refused_request() -> None:
    end = (0, grpc.StatusCode.INVALID_ARGUMENT)
    service = Streams((2, end[1]), end, end)  # grpcio may hide the status of the first.
    async with serving(service.raft, service) as address, following(address) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await added(channel, *TEN)
    assert failed.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert service.log == TEN[:2]


@pytest.mark.virtual_time
async def test_a_stream_takes_no_more_requests_than_its_window_and_waits_no_longer_than_its_timeout() -> None:
    service = Streams()
    service.holds = 5
    taken = 0

    async def source() -> AsyncIterator[AddWordsRequest]:
        nonlocal taken
        async for request in words(*TEN * 10):
            taken += 1
            yield request

    async with serving(service.raft, service) as address, following(address) as channel:
        answers = stream_to_leader(ExampleStub(channel).AddWords, source(), timeout=0.5, window=3)
        with pytest.raises(TimeoutError):
            _ = [None async for _ in answers]
    assert taken == 5 + 3


# -- simulator ------------------------------------------------------------------------------------------------------


def test_a_violation_is_reduced_to_its_faults() -> None:
    mutant = MUTANTS["vote_is_not_stored"]
    with mutant.put_back():
        with pytest.raises(Violation) as found:
            Simulation(0).run()
        faults, violation = shrink(0, found.value)
        with pytest.raises(Violation, match=f"^{re.escape(str(violation))}$"):
            Simulation(0, only=faults).run()


def test_a_profile_accepts_the_arguments_of_earlier_versions() -> None:
    name, drawn = draw_profile(Random(1))
    assert name in PROFILES
    with pytest.warns(DeprecationWarning, match="this call of Profile.__init__ is deprecated"):
        profile = Profile(drawn.voters, drawn.spares, drawn.settings, clock_drift=0.1, ordered_streams=False)  # type: ignore[call-arg]
    assert profile == Profile(drawn.voters, drawn.spares, drawn.settings)


def test_a_workload_may_use_the_models_of_the_first_release():
    from pyraft_lite.sim import models

    class Values(AppendLists):
        model = models.KeyValue()

        def request(self, random, number):
            if random.random() < 0.75:
                return Write(models.Append("a", number), json.dumps(["a", number]).encode())
            return Read(models.Get("a"), lambda fsm: tuple(fsm.lists.get("a", ())) or None)

    class Lists(Values):
        model = models.AppendLists()

        def request(self, random, number):
            if isinstance(request := super().request(random, number), Write):
                return request
            return Read(models.Elements("a"), lambda fsm: tuple(fsm.lists.get("a", ())))

    for workload in (Values(), Lists()):
        assert Simulation(1, workload=workload).run().acknowledged


@pytest.mark.filterwarnings("error::DeprecationWarning")
@pytest.mark.parametrize("use", ["class Service(ReplicatedService): pass", "replicated(len)", "replicated_stream(len)"])
def test_the_generator_api_warns_when_it_is_used_but_not_when_all_names_are_imported(use: str) -> None:
    program: dict[str, object] = {}
    exec("from pyraft_lite import *", program)
    with pytest.warns(DeprecationWarning, match=r"is deprecated since 0\.12\.0: use .*Raft\.apply") as warned:
        exec(use, program)
    assert (warned[0].filename, program["READ"]) == ("<string>", None)
