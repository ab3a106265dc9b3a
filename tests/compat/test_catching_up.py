"""The stored flag of a node that is catching up counts, unless a release that ignores it has written since.

``catching_up.tar.xz`` has a directory with the flag, and three copies of it that 0.19.0, the last such release, has
opened after a rollback. Never record it again.
"""

from contextlib import closing
from pathlib import Path

import pytest

from pyraft_lite.core.effects import HardState
from pyraft_lite.runtime import recover_cluster
from pyraft_lite.storage import FileSnapshotStore, JournaledStore
from tests.core.driver import commands, members
from tests.support.archives import unpack


@pytest.fixture
def recorded(tmp_path):
    unpack(Path(__file__).with_name("catching_up.tar.xz"), tmp_path)
    return tmp_path


def hard_state_in(directory):
    with closing(JournaledStore(directory, "A")) as store:
        assert store.entries(3, 3, 0)[0] == commands(3, 2)[0]
        return store.hard_state()


@pytest.mark.parametrize(
    ("name", "is_catching_up"), [("marked", True), ("started", True), ("appended", False), ("recovered", False)]
)
def test_any_write_after_a_rollback_voids_the_flag(recorded, name, is_catching_up):
    assert hard_state_in(recorded / name) == HardState(2, "b:1", is_catching_up)


def test_repeating_a_recorded_recovery_advances_the_term(recorded):
    directory = recorded / "recovered"
    with closing(JournaledStore(directory, "A")) as store:
        recover_cluster(store, FileSnapshotStore(directory), members("AB"))
    assert hard_state_in(directory) == HardState(10**9 + 2, "")
