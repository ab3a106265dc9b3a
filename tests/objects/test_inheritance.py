"""Several classes on one cluster, as the bases of one class."""

import asyncio
import re
import sys
import warnings
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from functools import partial
from types import SimpleNamespace
from typing import Generic, Protocol, TypeVar

import grpc
import pytest

from grpc_lite.client.channel import Channel
from grpc_lite.server.engines import ENGINES
from pyraft_lite import Replicated, UpgradeNeededError, command, idempotency_key, query
from pyraft_lite.core import State
from pyraft_lite.locks import Locks
from pyraft_lite.objects.codec.exceptions import unpack_exception
from pyraft_lite.objects.codec.state.codec import StateCodec
from pyraft_lite.objects.codec.state.digests import Round, compare
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.hosting import serving
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.messages import ExactResponse, Member, Raised
from pyraft_lite.objects.methods import methods_of
from pyraft_lite.objects.services.json_methods import JsonMethod
from pyraft_lite.objects.testing.simulation import play
from pyraft_lite.testing.processes import free_ports
from tests.objects.combined import flags, jobs
from tests.objects.combined.app import App
from tests.objects.combined.flags import Flags
from tests.objects.combined.jobs import Jobs
from tests.objects.harness import simulate_briefly
from tests.objects.machine.logs import snapshot_of
from tests.objects.test_rolling_upgrade import upgrade
from tests.support.certificates import Authority
from tests.support.sim.harness import operate
from tests.support.sizes import size

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

T = TypeVar("T")


def combine(*bases, slots=False, **members):
    return dataclass(slots=slots)(type(bases[0])("Both", bases, {"__module__": __name__, **members}))


def known_as(name, kind):
    """Returns the class of a client that was written when a class had another name."""
    return type(name, (Replicated,), {key: value for key, value in vars(kind).items() if hasattr(value, "on")})


def run(story, *versions, size=3):
    play(story, [partial(serving.run, each) for each in versions], size)


@dataclass
class Leases(Replicated):
    sweeps: int = 0

    @command(every=60)
    def expire(self) -> None:
        self.sweeps += 1


def counter(name, result):
    @dataclass
    class Counter(Replicated):
        @command
        def add(self) -> str:
            return result

        @query
        def count(self) -> str:
            return result

    Counter.__name__ = name
    return Counter


Cats, Dogs = counter("Cats", "cat"), counter("Dogs", "dog")


# -- defining the class ------------------------------------------------------------------------------------------------


def test_a_hidden_timed_command_is_rejected():
    with pytest.raises(TypeError, match=r"Leases\.expire hides Locks\.expire.*write expire = Leases\.expire"):
        combine(Leases, Locks)


def test_a_hidden_command_or_query_is_rejected_until_the_class_chooses():
    with pytest.raises(TypeError, match=r"Cats\.add hides Dogs\.add.*write add = Cats\.add"):
        combine(Cats, Dogs, count=Cats.count)
    with pytest.raises(TypeError, match=r"Cats\.count hides Dogs\.count"):
        combine(Cats, Dogs, add=Cats.add)


def test_the_advice_keeps_a_class_method():
    class Network:
        @command
        def node(self) -> None: ...

    with pytest.raises(TypeError, match=re.escape("write node = vars(Replicated)['node']")):
        combine(Replicated, Network)


@pytest.mark.parametrize("members", [{"expire": Leases.expire}, {"expire": Locks.expire}])
@pytest.mark.parametrize("bases", [(Leases, Locks), (Locks, Leases)])
def test_a_hidden_timed_command_is_reported(bases, members):
    with pytest.warns(RuntimeWarning) as caught:
        combine(*bases, **members)
    advice = r"hides the timed command L\w+\.expire.*rename.*expire\.on\(self\) and"
    assert any(re.search(advice, str(each.message)) for each in caught)


def test_both_timed_commands_run_after_the_advice():
    @dataclass
    class Both(Leases, Locks):
        @command(every=0.5)
        def expire(self) -> None:
            Locks.expire.on(self)

        @command(every=5)
        def sweep(self) -> None:
            Leases.expire.on(self)

    async def story(world):
        await world.form()
        async with Locks.connect(world.target) as locks:
            await locks.acquire("stock", seconds=2)
            await asyncio.sleep(3)
            assert await locks.holder("stock") is None
        await world.wait_for(lambda: world.leader.fsm.state.sweeps == 2)

    run(story, Both, size=1)


def test_a_method_cannot_be_renamed_by_assignment():
    kind = combine(Cats, Dogs, add=Cats.add, count=Cats.count, count_dogs=Dogs.count)
    with pytest.raises(TypeError, match=r"two methods that were defined as count.*count\.on"), kind.in_memory():
        pass


def with_member(name):
    @dataclass
    class Base(Replicated):
        if name == "items":
            items: list[int] = field(default_factory=list)
        elif name == "limit":
            limit: int = 1
        elif name == "_check":

            def _check(self): ...
        else:

            def __post_init__(self): ...

    return Base


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("name", ["items", "limit"])
def test_a_hidden_field_is_rejected_unless_the_class_declares_it_again(name, slots):
    bases = with_member(name), with_member(name)
    with pytest.raises(TypeError, match=f"in Both, Base.{name} hides Base.{name}.*declare the field {name} as in Base"):
        combine(*bases, slots=slots)
    default = field(default_factory=list) if name == "items" else 1
    both = combine(*bases, slots=slots, __annotations__={name: object}, **{name: default})
    assert getattr(combine(both, Flags)(), name) == getattr(bases[0](), name)


@pytest.mark.parametrize("slots", [False, True])
@pytest.mark.parametrize("name", ["_check", "__post_init__"])
def test_a_hidden_helper_warns_once_unless_the_class_defines_it(name, slots):
    bases = with_member(name), with_member(name)
    with pytest.warns(RuntimeWarning, match=f"in Both, Base.{name} hides Base.{name}: rename") as caught:
        both = combine(*bases, slots=slots)
    assert [each.filename for each in caught] == [__file__]
    combine(both, Flags)
    combine(*bases, slots=slots, **{name: None})


@pytest.mark.parametrize("slots", [False, True])
def test_related_bases_and_generated_members_do_not_warn(slots):
    class Mixin:
        def describe(self): ...

    class Sized(Protocol):
        def size(self): ...

    class Named(ABC):
        @abstractmethod
        def name(self): ...

    class Audited:
        def __post_init__(self):
            super().__post_init__()

    @dataclass(order=True)
    class Left(Mixin, Leases, ABC, Generic[T]):
        sweeps: int = 1
        renamed_fields = {"a": "sweeps"}  # noqa: RUF012

        @command(every=1)
        def expire(self) -> None: ...
        def size(self): ...
        def name(self): ...

    @dataclass(order=True)
    class Right(Mixin, Leases, ABC, Generic[T]):
        right: int = 0
        renamed_fields = {"b": "right"}  # noqa: RUF012

        def __post_init__(self): ...

    with warnings.catch_warnings(action="error", category=RuntimeWarning):

        @dataclass(slots=slots)
        class Both(Audited, Right[int], Left[int], Named, Sized):
            own: int = 0

    old = make_dataclass("Old", ["a", "b"], bases=(Replicated,))
    state = StateCodec(Both()).decode(StateCodec(Flags()).encode(old(5, 6)))
    assert (state.sweeps, state.right) == (5, 6)


def test_a_combined_class_needs_the_decorator():
    text = "Both needs the decorator @dataclass, or it lacks the field"
    with pytest.raises(TypeError, match=f"{text} Jobs.jobs"), type("Both", (Flags, Jobs), {}).in_memory():
        pass
    with pytest.warns(RuntimeWarning, match=f"{text} Leases.sweeps"), type("Both", (Flags, Leases), {}).in_memory():
        pass


def test_a_hold_never_calls_the_command_of_another_base():
    class Releases(Replicated):
        @command
        def release(self, name: str, number: int) -> bool:
            return True

    kind = combine(Releases, Locks, release=Releases.release)
    with kind.in_memory() as both, pytest.raises(TypeError, match=r"hides Locks\.release"), both.hold("stock"):
        pass


# -- clients -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
async def test_the_clients_of_bases_and_old_names_work(tmp_path, engine):
    address = f"localhost:{free_ports(1)[0]}"
    timeouts = dict.fromkeys(("heartbeat_timeout", "election_timeout", "leader_lease_timeout"), 0.2)
    async with App.node(address, data=tmp_path, bootstrap=True, timeout=60, grpc_engine=engine, **timeouts) as app:
        await app.enable("a")
        for kind in (Flags, known_as("Switches", Flags), known_as("Control", Flags)):
            async with kind.connect(address, 60) as client:
                assert await client.enable("a") == flags.Item("a")
                assert await client.wait(kind.enabled) == await client.enabled() == [flags.Item("a")]
        async with Locks.connect(address, 60) as locks, locks.hold("stock") as token:
            assert await app.holder("stock") == token
        async with combine(Flags, Leases).connect(address, 60) as stranger:
            with pytest.raises(RuntimeError, match="the nodes do not serve Both"):
                await stranger.enable("b")
            with pytest.raises(RuntimeError, match="the nodes do not serve Both"):
                await anext(stranger.watch(Flags.enabled))


async def test_only_nodes_may_call_the_internal_methods_under_any_name(tmp_path):
    authority, address = Authority(tmp_path), f"localhost:{free_ports(1)[0]}"
    certificate, key = authority.issue("node", "localhost")
    tls = {"tls_cert": certificate, "tls_key": key, "tls_ca": authority.file, "tls_peer_names": "node"}
    node = App.node(address, data=tmp_path / "data", bootstrap=True, **tls)
    async with node, Channel(address, authority.tls("client")) as client:
        for name in ("App", "Control", "Flags", "Switches", "Locks"):
            for method in ("Announce", "Compare", "State"):
                with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                    await client.unary_unary(f"/{name}/{method}")(b"")


def test_all_names_share_the_limit_of_watches(monkeypatch):
    monkeypatch.setattr(serving, "MAX_WATCHES", 1)

    async def story(world):
        await world.form()
        async with App.connect(world.target) as app, Channel(world.target) as channel:
            watch = app.watch(App.enabled)
            await anext(watch)
            with pytest.raises(grpc.RpcError, match="the limit of 1 streams"):
                await channel.unary_stream("/Flags/Watch")(b"")
            await watch.aclose()

    run(story, App, size=1)


def test_no_client_reaches_the_method_that_hides_its_own():
    kind = combine(Cats, Dogs, Flags, add=Cats.add, count=Cats.count)

    async def story(world):
        await world.form()
        async with Cats.connect(world.target) as cats, kind.connect(world.target) as both:
            assert await cats.add() == await cats.count() == await both.count() == "cat"
            with pytest.raises(TypeError, match="another base hides"):
                await both.wait(Dogs.count)
        for other in (Dogs, known_as("Flags", Dogs)):  # The nodes' Flags may have given up a name that collided.
            async with other.connect(world.target) as dogs:
                for call in (dogs.add(), dogs.count(), anext(dogs.watch(other.count))):
                    with pytest.raises(UpgradeNeededError, match=f"not a method of {other.__name__}"):
                        await call

    run(story, kind, size=1)


def test_a_combined_client_avoids_the_nodes_of_a_base_that_it_hides():
    kind = combine(Cats, Dogs, add=Cats.add, count=Cats.count)

    async def story(world):
        await world.form()
        async with kind.connect(world.target) as both:
            with pytest.raises(RuntimeError, match="the nodes do not serve Both"):
                await both.count()

    run(story, Dogs, size=1)


def test_an_exception_in_a_legacy_response_arrives_from_the_module_of_its_base():
    error = unpack_exception(App, ExactResponse(error="NotFoundError", details=("a",)), flags.__name__)
    assert (type(error), error.args) == (flags.NotFoundError, ("a",))


def test_a_json_call_has_the_message_of_the_exception_from_the_module_of_its_base(monkeypatch):
    monkeypatch.setattr(flags.NotFoundError, "__str__", lambda _: "no such flag")
    response = ExactResponse(error="NotFoundError", raised=Raised("", "NotFoundError", [], {}))
    assert JsonMethod(App, methods_of(App)["disable"]).outcome(response).raised.message == "no such flag"


# -- upgrades ----------------------------------------------------------------------------------------------------------


async def lead(world, machine):
    if world.leader is not machine:
        await operate(world.target, "LeadershipTransferToServer", id=machine.address, address=machine.address)
    await world.wait_for(lambda: machine.raft.state is State.LEADER and world.is_settled)


async def check_flags(client):
    assert await client.enable("a") == flags.Item("a")
    assert await client.wait(Flags.enabled) == [flags.Item("a")]
    with pytest.raises(flags.NotFoundError) as caught:
        await client.disable("b")
    assert (type(caught.value), caught.value.args) == (flags.NotFoundError, (flags.Item("b"),))


@pytest.mark.parametrize(
    "earlier", [Flags, *(make_dataclass(x, [], bases=(Flags,)) for x in size(["Control"], ["App", "Control"]))]
)
def test_adding_a_base_or_renaming_is_a_rolling_upgrade(earlier):
    async def story(world):
        await world.form()
        first, *others = world.machines
        async with App.connect(world.target) as app, Flags.connect(world.target) as old:
            await check_flags(old)
            await lead(world, others[0])
            await upgrade(world, first)
            assert "take" in world.leader.fsm.members[first.id].commands
            for leader in (others[0], first, others[1]):
                await lead(world, leader)
                await check_flags(app)
                await check_flags(old)
                with pytest.raises(UpgradeNeededError, match="take"):
                    await app.take()
                await asyncio.sleep(3)
            for machine in others:
                await upgrade(world, machine)
            await check_flags(app)
            with pytest.raises(jobs.NotFoundError):
                await app.take()
            await app.submit(jobs.Item(payload="a"))
            await upgrade(world, first)
        for machine in world.machines:
            assert machine.fsm.state == App(flags={"a": flags.Item("a")}, jobs=[jobs.Item(payload="a")])
            assert not machine.differences

    run(story, earlier, App)


@pytest.mark.parametrize("leader_is_new", [False, True])
def test_a_node_is_repaired_by_nodes_with_another_name(leader_is_new):
    async def story(world):
        await world.form()
        async with Flags.connect(world.target) as client:
            await client.enable("a")
            *others, victim = world.machines
            for machine in others if leader_is_new else [victim]:
                await upgrade(world, machine)
            await lead(world, others[0])
            victim.fsm.state.flags["a"].name = "wrong"
            await client.enable("b")
            await world.wait_for(lambda: victim.fsm.state.flags["a"] == flags.Item("a"))

    run(story, Flags, App)


def test_a_base_can_be_rolled_back_until_it_is_used():
    state = App(flags={"a": flags.Item("a")})
    roll_back = lambda: StateCodec(Flags()).decode(StateCodec(App()).encode(state, marks=True), marks=True)  # noqa: E731
    assert roll_back() == Flags({"a": flags.Item("a")})
    state.jobs.append(jobs.Item(payload="a"))
    with pytest.raises(Exception, match=r"the field Flags\.jobs, which this version of the program lacks"):
        roll_back()


def test_a_restored_state_has_the_order_of_a_replayed_one():
    assert [*vars(StateCodec(App()).decode(StateCodec(Flags()).encode(Flags())))] == [*vars(App())]


def test_the_simulator_upgrades_a_base():
    async def client(app, random):
        with suppress(flags.NotFoundError), idempotency_key(str(random.random())):
            await random.choice([app.enable, app.disable])(random.choice("abc"))
        await asyncio.sleep(1)

    assert isinstance(simulate_briefly(App, client, 1, seconds=3, earlier=Flags), App)


@dataclass
class Item:
    """Has the name of a record in the module of a base."""

    name: str = ""


@command
def put(self) -> None: ...


@pytest.mark.parametrize("version", [ClusterVersion.EXACT_STATE, ClusterVersion.EXACT_CALLS])
@pytest.mark.parametrize(
    ("writer", "reader", "record"),
    [
        (combine(Flags, put=put), combine(Flags, put=put, __annotations__={"new": int}, new=0), Item),
        (combine(Flags, put=put), combine(Flags, Jobs, put=put), Item),
        (Flags, combine(Flags, put=put), flags.Item),
        (Flags, combine(Flags, Jobs), flags.Item),
    ],
    ids=["new field", "new base", "subclass", "subclass with new base"],
)
def test_a_record_keeps_its_class_though_the_next_version_has_a_namesake(writer, reader, record, version):
    old, new = ObjectMachine(writer, version), ObjectMachine(reader)
    old.members["a"] = Member("a", version, {name: 0 for name, each in old.methods.items() if each.is_command})
    old.state.flags["a"] = record("a")
    new.restore(snapshot_of(old))
    assert type(new.state.flags["a"]) is record


def test_a_difference_is_found_if_only_one_node_runs_the_module_as_main(monkeypatch):
    slices = []
    for module in ("app", "__main__"):
        kind, record = combine(Flags, __module__=module), make_dataclass("Order", ["name"])
        kind.__module__ = record.__module__ = module
        with monkeypatch.context() as patched:
            patched.setitem(sys.modules, module, SimpleNamespace(Order=record, Both=kind))
            slices.append(Round(kind(flags={"a": record(module)})).advance(1000))
    assert compare(*slices, kind)[0] == ["flags"]


def test_a_field_with_a_factory_hides_no_timed_command():
    cache = make_dataclass("Cache", [("expire", dict, field(default_factory=dict))], bases=(Replicated,))
    with pytest.raises(TypeError, match=r"Cache\.expire hides Leases\.expire"):
        combine(cache, Leases)
    with warnings.catch_warnings(action="ignore"):
        both = combine(cache, Leases, __annotations__={"expire": dict}, expire=field(default_factory=dict))
    assert methods_of(both)["expire"].every == 60


def test_wait_must_not_hide_the_command_of_a_mixin():
    class Waiting:
        @command
        def wait(self, name: str) -> str:
            return name

    with pytest.raises(TypeError, match=r"Replicated\.wait hides Waiting\.wait: write wait = Waiting\.wait"):
        combine(Replicated, Waiting)
    with pytest.raises(TypeError, match=r"write wait = Helper\.wait"):
        combine(Replicated, type("Helper", (), {"wait": lambda _: None}))

    class Line(Replicated, Waiting):
        wait = Waiting.wait

    with Line.in_memory() as line:
        assert line.wait("Ada") == "Ada"
