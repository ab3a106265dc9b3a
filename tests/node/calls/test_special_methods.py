"""A method can use an interceptor's own context as its class defines it, although it gets a proxy."""

import dataclasses
import inspect
from collections.abc import Hashable, Iterable

import pytest

from grpc_lite.server.engines import ENGINES
from tests.node.calls.intercepting import passing, serve
from tests.parity.methods import DENIED, OK
from tests.parity.servers import call

PROTOCOLS = "call", "await", "iter", "aiter", "len", "bool", "getitem", "setitem", "contains", "enter", "aenter", "or"


class Bare:
    def __init__(self, context):
        self.context = context

    def __getattr__(self, name):
        return getattr(self.context, name)

    async def abort(self, *arguments):
        await self.context.abort(*arguments)


class Scoped(Bare):
    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        return kind is KeyError

    async def __aenter__(self):
        return self

    async def __aexit__(self, kind, *_):
        return kind is KeyError


@dataclasses.dataclass(order=True)
class Rich(Scoped):
    context: object = dataclasses.field(compare=False, repr=False)
    user: str = "ada"

    __iter__ = None

    def __str__(self):
        return f"call of {self.user}"

    def __bool__(self):
        return False

    def __getitem__(self, index):
        return self.user[index]

    def __call__(self, proxy):
        return proxy

    def __ror__(self, other):
        return other | {"user": self.user}

    async def __aiter__(self):
        yield self.user


async def status_of(tmp_path, use, kinds, engine="asyncio"):
    """Returns the status of a call whose method passes its context to ``use``."""

    class Servicer:
        async def Call(self, request, context):
            await use(context)
            return request

    async with serve(tmp_path, Servicer(), engine, [*map(passing, kinds)]) as cluster:
        return (await call(cluster.leader))["status"]


@pytest.mark.parametrize("engine", ENGINES)
async def test_the_special_methods_of_an_own_context_work(tmp_path, engine):
    async def use(context):
        assert type(context) is not Rich
        assert (f"{context}", repr(context)) == ("call of ada", "Rich(user='ada')")
        assert (bool(context), context[0], context(proxy=1)) == (False, "a", 1)
        assert {} | context == {"user": "ada"}
        assert [each async for each in context] == ["ada"]
        assert context == Rich(None)
        assert context < dataclasses.replace(context, user="bob")
        assert not isinstance(context, Hashable | Iterable)
        with context as entered:
            raise KeyError
        async with context as entered_async:
            raise KeyError
        assert entered is entered_async is context

    assert await status_of(tmp_path, use, [Rich], engine) == OK


async def test_a_discarded_abort_works_on_the_context_that_a_block_binds(tmp_path):
    async def use(context):
        async with context as entered:
            entered.abort(*DENIED)

    assert await status_of(tmp_path, use, [Rich]) == DENIED


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("kinds", [[], [Bare]], ids=["node's", "own"])
async def test_the_proxy_has_no_other_special_methods(tmp_path, engine, kinds):
    async def use(context):
        defined = {name for base in inspect.getmro(type(context))[:-1] for name in vars(base)}
        assert [name for name in PROTOCOLS if f"__{name}__" in defined] == []
        assert context in {context}

    assert await status_of(tmp_path, use, kinds, engine) == OK
