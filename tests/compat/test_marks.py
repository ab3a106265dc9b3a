"""The databases of applications hold marks in these forms, and in this directory. Never change or remove a case."""

import pytest

from pyraft_lite.core.entry import Position
from pyraft_lite.storage.marks import DISK_FSM, format_mark, parse_mark

RECORDED = {
    "0f3a9c5be1d24768:0:0": Position(0, 0),
    "0f3a9c5be1d24768:0:1": Position(0, 1),  # During the test of a new database.
    "0f3a9c5be1d24768:1042:7": Position(1042, 7),
    "0f3a9c5be1d24768:1798612653000000:12": Position(1798612653000000, 12),  # After a restore.
}


@pytest.mark.parametrize(("mark", "last"), RECORDED.items())
def test_recorded_mark_is_read_and_written(mark: str, last: Position) -> None:
    assert parse_mark(mark) == ("0f3a9c5be1d24768", last)
    assert format_mark("0f3a9c5be1d24768", last) == mark


def test_database_keeps_its_directory() -> None:
    assert DISK_FSM == "disk-fsm"
