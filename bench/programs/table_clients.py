"""A table of strings on each system of :mod:`bench.workloads.workers`, and the Python clients that call it.

As a program, this is a node of the replicated table. It uses only the public API, so that it also runs on the sources
of a different commit.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, NamedTuple

from bench.programs.counter import START_TIMEOUT
from pyraft_lite import Replicated, command, query, serve


@dataclass
class Table(Replicated):
    rows: dict[str, str] = field(default_factory=dict)

    @command
    def set(self, key: str, value: str) -> None:
        self.rows[key] = value

    @query
    def get(self, key: str) -> str | None:
        return self.rows.get(key)


class Calls(NamedTuple):
    """The methods of :class:`Table` on a different system."""

    set: Callable[[str, str], Any]
    get: Callable[[str], Any]


class ReplicatedClient:
    """Opens the table in a worker. The clients of the other systems have the same methods, except for ``embedded``.

    Constructors import the libraries, so that each forked worker need not.
    """

    def __init__(self, target: str) -> None:
        self._target = target
        self._connection = Table.connect(target, timeout=START_TIMEOUT)

    @contextmanager
    def blocking(self, threads: int) -> Iterator[list[Any]]:
        """Yields a table for each thread."""
        with self._connection as table:
            yield [table] * threads

    def asynchronous(self) -> Any:
        """Returns an asynchronous context manager for a table whose calls are awaitable."""
        return self._connection

    def embedded(self, address: str, data: str) -> Any:
        """Returns a context manager for a table on an embedded node."""
        return Table.node(address, data=data, peers=self._target, timeout=START_TIMEOUT)


class EtcdClient:
    """Calls etcd through grpcio. It decodes no responses, so a full client library would be slower."""

    OPTIONS = (("grpc.enable_http_proxy", 0),)

    def __init__(self, target: str) -> None:
        self._target, self._grpc = target, import_module("grpc")

    @contextmanager
    def blocking(self, threads: int) -> Iterator[list[Calls]]:
        with self._grpc.insecure_channel(self._target, self.OPTIONS) as channel:
            yield [self._calls(channel)] * threads

    @asynccontextmanager
    async def asynchronous(self) -> AsyncIterator[Calls]:
        async with self._grpc.aio.insecure_channel(self._target, self.OPTIONS) as channel:
            yield self._calls(channel)

    @staticmethod
    def _calls(channel: Any) -> Calls:
        def encode(number: int, text: str) -> bytes:
            """Encodes a protobuf field of fewer than 128 ASCII characters."""
            return bytes([number << 3 | 2, len(text)]) + text.encode()

        put, read = channel.unary_unary("/etcdserverpb.KV/Put"), channel.unary_unary("/etcdserverpb.KV/Range")
        return Calls(lambda key, value: put(encode(1, key) + encode(2, value)), lambda key: read(encode(1, key)))


class PostgresClient:
    """Calls PostgreSQL through psycopg. A connection runs one statement at a time, so each thread has its own."""

    CREATE = "create table rows (key text primary key, value text)"
    UPSERT = "insert into rows values (%s, %s) on conflict (key) do update set value = excluded.value"
    SELECT = "select value from rows where key = %s"

    def __init__(self, target: str) -> None:
        self.url, self._psycopg = f"postgresql://bench@{target}/postgres", import_module("psycopg")

    def connect(self) -> Any:
        """Opens a blocking connection."""
        return self._psycopg.connect(self.url, autocommit=True)

    @contextmanager
    def blocking(self, threads: int) -> Iterator[list[Calls]]:
        def calls(execute: Callable[..., Any]) -> Calls:
            return Calls(lambda *row: execute(self.UPSERT, row), lambda key: execute(self.SELECT, [key]).fetchone())

        with ExitStack() as stack:
            yield [calls(stack.enter_context(self.connect()).execute) for _ in range(threads)]

    @asynccontextmanager
    async def asynchronous(self) -> AsyncIterator[Calls]:
        async def read(key: str) -> Any:
            cursor = await connection.execute(self.SELECT, [key])
            return await cursor.fetchone()

        async with await self._psycopg.AsyncConnection.connect(self.url, autocommit=True) as connection:
            yield Calls(lambda *row: connection.execute(self.UPSERT, row), read)


class RedisClient:
    """Calls Redis through redis-py, whose pool gives each thread a connection."""

    def __init__(self, target: str) -> None:
        self._url, self._redis = f"redis://{target}", import_module("redis")

    def connect(self) -> Any:
        """Returns a blocking client."""
        return self._redis.from_url(self._url, socket_timeout=START_TIMEOUT)

    @contextmanager
    def blocking(self, threads: int) -> Iterator[list[Calls]]:
        with self.connect() as client:
            yield [self._calls(client)] * threads

    @asynccontextmanager
    async def asynchronous(self) -> AsyncIterator[Calls]:
        async with self._redis.asyncio.from_url(self._url) as client:
            yield self._calls(client)

    @staticmethod
    def _calls(client: Any) -> Calls:
        def write(key: str, value: str) -> Any:
            # WAITAOF asks the replicas once. If that request arrives with the write, they answer before their fsync,
            # and report again only on a timer. WAIT delays the request until a replica has the write.
            # With the timeout 0, neither command returns before its condition holds.
            return client.pipeline(transaction=False).set(key, value).wait(1, 0).waitaof(1, 1, 0).execute()

        return Calls(write, client.get)


CLIENTS = {each.__name__: each for each in (ReplicatedClient, EtcdClient, PostgresClient, RedisClient)}

if __name__ == "__main__":
    serve(Table)
