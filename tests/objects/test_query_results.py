"""Each call of a query gets a fresh result, which it shares with no other call."""

import random
import socket
from collections import defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from functools import partial

import pytest

from pyraft_lite import command, query
from pyraft_lite.store import Store

GETTERS = "get", "get_local"
TIMEOUT = 60


@dataclass
class Pool:
    size: int

    def pick(self) -> int:
        return 0


class RandomPool(Pool):
    def pick(self) -> int:
        return random.randrange(self.size)


@dataclass
class Registry(Store):
    pools: dict[str, Pool] = field(default_factory=dict)

    @command
    def add(self, name: str) -> None:
        self.pools[name] = RandomPool(2**60)

    @query(local=True)
    def pick(self, name: str) -> int:
        return self.pools[name].pick()


class Lottery(Store):
    @query(local=True)
    def get_local(self, key: str, default: float = 0.0) -> float:
        return super().get_local(key, default) + random.random()


@pytest.fixture
def address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def node(address, tmp_path):
    """Opens a worker of a class. The first one hosts the node."""
    return lambda kind: kind.node(address, data=tmp_path, peers=[address], timeout=TIMEOUT)


@pytest.fixture(params=["in_memory", "host", "worker", "connect"])
def open_store(request, address, node):
    if request.param == "in_memory":
        yield Store.in_memory
    elif request.param == "host":
        yield partial(node, Store)
    else:
        with node(Store):
            yield (
                partial(node, Store) if request.param == "worker" else partial(Store.connect, address, timeout=TIMEOUT)
            )


def empty_cart():
    nothing = []
    return {"items": nothing, "saved": [nothing]}


def fill(cart):
    cart["items"].append("tea")
    cart["saved"][0].append("jam")
    assert cart == {"items": ["tea"], "saved": [["jam"]]}


def test_each_call_of_a_worker_runs_the_local_query(node):
    with node(Registry), node(Registry) as registry:
        registry.add("api")
        assert len({registry.pick("api") for _ in range(20)}) == 20


def test_a_caller_may_change_the_returned_default(open_store):
    default = empty_cart()
    with open_store() as store:
        for name in GETTERS:
            fill(getattr(store, name)("cart", default))
            fill(getattr(store, name)("cart", default=default))
            fill(store.wait(getattr(Store, name), "cart", default))
            fill(next(store.watch(getattr(Store, name), "cart", default)))
    assert default == empty_cart()


async def test_a_task_gets_the_default_as_it_was_at_the_call(open_store):
    async with open_store() as store:
        for name in GETTERS:
            default = empty_cart()
            fill(await store.wait(getattr(Store, name), "cart", default))
            fill(await getattr(store, name)("cart", default))
            call = getattr(store, name)("cart", default)
            default.clear()
            fill(await call)


def test_an_override_of_get_local_is_not_cached(node):
    with node(Lottery), node(Lottery) as lottery:
        lottery.set("stake", 1.0)
        assert len({lottery.get_local("stake") for _ in range(20)}) == 20


@pytest.mark.parametrize("name", GETTERS)
def test_a_default_may_hold_any_object_and_itself(name):
    default = {"objects": [object(), Decimal(0), defaultdict(list)], "tags": {"new"}}
    default["root"] = [default]
    with Store.in_memory() as store:
        result = getattr(store, name)("key", default)
    assert [*map(id, result["objects"])] == [*map(id, default["objects"])]
    assert result["tags"] == {"new"}
    assert result["root"][0] is result
