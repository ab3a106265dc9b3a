"""The base class of a state machine on SQLite."""

import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from pyraft_lite.core.arguments import to_bytes
from pyraft_lite.core.entry import Entry
from pyraft_lite.node.node import Node
from pyraft_lite.runtime.fsm_checks import PLAIN_DEF, is_lazy
from pyraft_lite.sqlite import migrations
from pyraft_lite.sqlite.connection import Session
from pyraft_lite.sqlite.errors import Failure
from pyraft_lite.sqlite.machine import SqliteMachine
from pyraft_lite.sqlite.service import Service
from pyraft_lite.sqlite.writer import Program

T = TypeVar("T")

Parameters = Sequence[Any] | Mapping[str, Any]

OLDEST_SQLITE = 3, 37


class SqliteFSM(ABC):
    """A state machine whose state is an SQLite database. Pass an instance of a subclass to :class:`Node`.

    The library runs each command as a transaction, deduplicates request ids, commits migrations, compares the replicas,
    and takes verified snapshots.

    Attributes:
        migrations: SQL scripts. The first creates a new database, and the leader commits each later one once all
            members have it. Only ever append to this list. An empty script only raises :attr:`version`.
        expected_errors: The exceptions by which :meth:`execute` rejects a command. Nodes log all others.
        min_sqlite: The oldest version of SQLite on which a node starts. Raise it if your SQL needs a newer one.
        compare_interval: The ``interval`` of :meth:`Node.compare_replicas`, which the library calls.
    """

    migrations: Sequence[str] = ()
    expected_errors: tuple[type[BaseException], ...] = (ValueError, sqlite3.IntegrityError)
    min_sqlite: tuple[int, ...] = OLDEST_SQLITE
    compare_interval: float | None = 10.0

    # These names are mangled, and have defaults, so that a subclass is free in its attributes and its __init__.
    __machine: SqliteMachine | None = None
    __service: Service | None = None

    def configure(self, db: sqlite3.Connection, /) -> None:  # noqa: B027
        """Prepares a new connection, for commands or for reads: adds functions and collations, or sets ``row_factory``.

        It cannot write. The library then sets the pragmas for the journal, for fsync and for foreign keys itself.
        """

    @abstractmethod
    def execute(self, db: sqlite3.Connection, entry: Entry, /) -> bytes | None:
        """Runs the command ``entry.data`` on every node, and returns the result for :meth:`submit`.

        If it raises an exception, its changes are rolled back. It may run more than once for an entry, so it must
        change nothing but ``db``. Its effect may depend only on the entry, the database and :attr:`version`.
        """

    @property
    def version(self) -> int:
        """The number of migrations that this node's database has had.

        In :meth:`execute` and in the function for :meth:`read`, it is the version of the data that they see.
        """
        return 0 if self.__machine is None else self.__machine.visible_version

    async def submit(self, command: bytes, request_id: bytes = b"") -> bytes | None:
        """Replicates a command, and returns the result of :meth:`execute` once it is committed and applied.

        Args:
            command: Becomes ``entry.data``.
            request_id: Unless it is empty, a later command with this id does not run for an hour, and gets the first
                one's result or error.

        Raises:
            CommandFailedError: :meth:`execute` raised an exception. The command changed nothing.
            NotLeaderError: This node is not the leader.
            RaftError: Any other failure, as for :meth:`Raft.apply`.
        """
        return result_of(await self.__running().submit(command, checked_id(request_id)))

    async def query(self, sql: str, parameters: Parameters = (), local: bool = False) -> list[Any]:
        """Returns the rows of one SELECT statement. For ``local`` and the errors, see :meth:`read`."""
        return await self.__running().read(partial(query_job, sql, parameters), local)

    async def read(self, function: Callable[[sqlite3.Connection], T], local: bool = False) -> T:
        """Calls ``function(db)`` on a thread, in one read transaction, and returns its result.

        Args:
            function: A plain function. Its cursors are closed when it returns.
            local: By default, the read sees every acknowledged command. A local read works on any node, even without
                a quorum, but may be stale.

        Raises:
            NotLeaderError: The read is not local, and this node is not the leader.
        """
        if is_lazy(function):
            raise TypeError(f"the function for read {PLAIN_DEF}")
        service = self.__running()
        assert self.__machine is not None
        return await service.read(partial(self.__machine.read, function), local)

    def __running(self) -> Service:
        if self.__service is None:
            raise RuntimeError(
                f"this {type(self).__name__} has no node: use it inside 'async with Node(options, store)', "
                "or test it with pyraft_lite.sqlite.testing.LocalDatabase"
            )
        return self.__service

    # -- the hooks that a node and the test kit call ------------------------------------------------------------------

    def _pyraft_machine(self) -> SqliteMachine:
        """Checks the class, and returns a new state machine for it."""
        _check_definition(self)
        program = Program(tuple(self.migrations), self.configure, self.execute, self.expected_errors)
        self.__machine = SqliteMachine(program, max(self.min_sqlite, OLDEST_SQLITE))
        return self.__machine

    def _pyraft_attach(self, node: Node) -> None:
        assert self.__machine is not None
        self.__service = Service(node, self.__machine, self.compare_interval)


def checked_id(request_id: bytes) -> bytes:
    """Returns a request id as bytes. Raises TypeError or ValueError if it cannot be one."""
    request_id = to_bytes("request_id", request_id)
    if request_id == migrations.EXTENSIONS:
        raise ValueError(f"the request id {request_id!r} is reserved: use a random one")
    return request_id


def result_of(outcome: Any) -> bytes | None:
    """Returns the result of a command, or raises its error."""
    if isinstance(outcome, Failure):
        raise outcome.as_error()
    result: bytes | None = outcome
    return result


def query_job(sql: str, parameters: Parameters, reader: Session) -> list[Any]:
    """Runs one statement, which needs no explicit transaction."""
    return reader.call(lambda db: list(db.execute(sql, parameters).fetchall()))


def _check_definition(store: SqliteFSM) -> None:
    kind = type(store).__name__
    scripts: object = store.migrations
    if not isinstance(scripts, list | tuple) or not scripts or not all(isinstance(each, str) for each in scripts):
        raise TypeError(f'{kind}.migrations is {scripts!r:.80}: want a list of SQL scripts, such as ["CREATE TABLE …"]')
    for name in ("configure", "execute"):
        if is_lazy(getattr(store, name)):
            raise TypeError(f"{kind}.{name} {PLAIN_DEF}")
    version: object = store.min_sqlite
    if not isinstance(version, tuple) or not all(isinstance(each, int) for each in version):
        raise TypeError(f"{kind}.min_sqlite is {version!r}: want a tuple of numbers, such as (3, 45)")
    try:
        isinstance(None, store.expected_errors)
    except TypeError:  # It would otherwise stop all nodes at the first failed command.
        raise TypeError(f"{kind}.expected_errors is {store.expected_errors!r}: want a tuple of classes") from None
