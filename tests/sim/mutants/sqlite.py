"""Bugs in the transactions of a SqliteFSM."""

from functools import partial

from pyraft_lite.sqlite.db.connection import Handle
from pyraft_lite.sqlite.machine.machine import SqliteMachine
from tests.sim.mutants.mutant import NodeMutant, mutant
from tests.support.sim.sqlite import run_sqlite


class SqliteMutant(NodeMutant):
    """A bug that a simulation of nodes on SQLite must find."""

    __slots__ = ()

    def run(self, seed):
        run_sqlite(seed)


sqlite_mutant = partial(mutant, budget=10, kind=SqliteMutant)


@sqlite_mutant("G25")
def a_failed_command_keeps_its_writes(patch):
    """A node does not roll back to the savepoint of a command that has raised an exception."""
    sql = Handle.sql

    def skip_rollback(session, statement, parameters=()):
        return [] if statement.startswith("ROLLBACK TO") else sql(session, statement, parameters)

    patch.setattr(Handle, "sql", skip_rollback)


@sqlite_mutant("G23")
def a_part_of_a_batch_stores_the_last_mark(patch):
    """A node that stops in a batch skips the rest of it, since an earlier commit had the mark of the whole batch."""
    patch.setattr(
        SqliteMachine, "apply_batch", lambda machine, entries, mark: machine._writer.apply(entries, mark, None)
    )
