import logging
import sys

import pytest

from pyraft_lite.core import formation
from pyraft_lite.history import recorder
from tests.sqlite.recovery.sites import Site
from tests.support.timing import WAIT_TIMEOUT


@pytest.fixture
def site(cluster, monkeypatch):
    monkeypatch.setattr(recorder, "INTERVAL", 3600)  # The tests decide when the history is written.
    monkeypatch.setattr("pyraft_lite.sqlite.machine.recording.trial.FULL_BATCH_SECONDS", WAIT_TIMEOUT)
    monkeypatch.setattr(sys, "path", [*sys.path])  # A replay changes this and the logger.
    monkeypatch.setattr(logging.getLogger("node"), "disabled", False)
    monkeypatch.setattr(formation, "QUIET_ELECTION_TIMEOUTS", 0)  # No other cluster can call this node.
    return Site(cluster)
