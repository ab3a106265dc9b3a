"""The programs that tests start compete for the CPU on equal terms."""

import os
import sys

import pytest

from tests.support import forks
from tests.support.programs import TIMEOUT


@pytest.mark.parametrize("prefix", [[], ["env"]], ids=["fork", "interpreter"])
def test_a_program_stays_in_the_session_but_leaves_the_process_group(tmp_path, prefix):
    command = [*prefix, sys.executable, "-c", "import os; print(os.getsid(0), os.getpgrp())"]
    with (tmp_path / "log").open("wb") as log:
        assert forks.start(command, log).wait(TIMEOUT) == 0
    session, group = map(int, (tmp_path / "log").read_text().split())
    assert session == os.getsid(0)
    assert group != os.getpgrp()
