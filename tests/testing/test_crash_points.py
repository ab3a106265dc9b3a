"""check_fsm crashes a DiskFSM, and finds each commit that leaves a state which does not match its mark."""

import os
import sqlite3
from contextlib import closing

import pytest

from pyraft_lite import Deduplicated
from pyraft_lite.testing import Simulation, check_fsm
from pyraft_lite.testing.crash_points import search_points
from tests.support.lmdb_fsm import LmdbFSM
from tests.testing.test_fsm_contract import COMMANDS, Table

IN_BATCH, IN_RESTORE = "apply_batch must commit .* in one transaction", "restore must replace .* in one atomic step"


class MarksLast(Table):
    def apply_batch(self, entries, mark):
        with self.db:
            results = [self.add(entry) for entry in entries]
        super().apply_batch([], mark)
        return results


class CommitsInOneCommand(Table):
    def add(self, entry):
        if entry.data == b"c":
            self.db.commit()
        return super().add(entry)


class KeepsTheSendersMarkBriefly(Table):
    def prepare(self, new, mark):
        pass

    def restore(self, source, mark):
        super().restore(source, mark)
        self.apply_batch([], mark)


class ClearsFirst(Table):
    def restore(self, source, mark):
        with self.db:
            self.db.execute("delete from words")
        super().restore(source, mark)


class TripsOverItsLeftovers(Table):
    def restore(self, source, mark):
        (scratch := self.file.with_name("incoming")).mkdir()
        super().restore(source, mark)
        scratch.rmdir()


class StartsOver(Table):
    """After a crash between its steps, it is an empty database, which the node fills again."""

    def restore(self, source, mark):
        with closing(sqlite3.connect(":memory:")) as new:
            new.backup(self.db)
        super().restore(source, mark)


@pytest.mark.parametrize(
    ("kind", "problem"),
    [
        (MarksLast, f"{IN_BATCH}\n.*left the old mark, the state differs"),
        (CommitsInOneCommand, f"{IN_BATCH}\n.*left the new mark, the state differs"),
        (KeepsTheSendersMarkBriefly, f"{IN_RESTORE}\n.*neither the old nor the new mark"),
        (ClearsFirst, f"{IN_RESTORE}\n.*left the old mark, the state differs"),
        (TripsOverItsLeftovers, f"{IN_RESTORE}\n.*FileExistsError"),
    ],
)
def test_a_second_transaction_is_found(kind, problem):
    with pytest.raises(AssertionError, match=problem):
        check_fsm(kind, COMMANDS, kind.read)


def test_a_crash_may_leave_an_empty_database():
    assert check_fsm(StartsOver, COMMANDS, StartsOver.read) is None


def test_a_wrapped_database_is_crashed_too():
    with pytest.raises(AssertionError, match=IN_BATCH):
        check_fsm(lambda: Deduplicated(MarksLast()), COMMANDS, Table.read)


def test_a_child_that_fails_is_not_taken_for_a_crash():
    class NeedsItsProcess(Table):
        process = os.getpid()

        def open(self, directory):
            assert os.getpid() == self.process
            return super().open(directory)

    with pytest.raises(AssertionError, match="the forked child has exited with 1"):
        check_fsm(NeedsItsProcess, COMMANDS, Table.read)


@pytest.mark.parametrize("invalid", [2, 8, 9, 777, 99_999])
def test_one_invalid_point_among_many_is_found_quickly(invalid):
    visited = []

    def crash(point):
        visited.append(point)
        if point == invalid:
            raise LookupError
        return point <= 100_000, "old" if point < invalid else "new"

    with pytest.raises(LookupError):
        search_points(crash)
    assert len(visited) < 30


@pytest.mark.parametrize("create", [LmdbFSM, lambda: Deduplicated(LmdbFSM())])
def test_the_simulation_rejects_a_database(create):
    workload = type("Workload", (), {"model": None, "fsm": staticmethod(create)})()
    with pytest.raises(TypeError, match=r"only a plain FSM.*DiskFSM.*check_fsm"):
        Simulation(seed=1, workload=workload)
