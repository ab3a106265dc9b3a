"""The state machine produces the bytes that the releases recorded; see ``record_golden.py``.

A node replays the logs of any release, and shares a cluster with nodes of the previous one. Any other output would make
replicas diverge.
"""

import json
from io import BytesIO

import pytest

from tests.compat.golden import COMMITS, Player, path_of, read_logs
from tests.support.recorded_releases import PREVIOUS_RELEASE

LOGS = {f"{commit} {name}": steps for commit in COMMITS for name, steps in read_logs(commit).items()}

# Where the previous release differs from the one that wrote a log, its output counts:
# - Snapshots have a 32-bit length, announcements, and each session's ``opened``, which version 2 needs. An announcement
#   without a version gets "(rules)": 1, since nodes store it as a ``Member``.
# - ``End`` returns the numbers of the commands that ran, so that the client learns their fate.
# - Errors have clearer texts: for too many parameters, an unencodable result, and a nested call in the first release.
# - The rejection of too few arguments names the missing parameter. No released client matches on that text,
#   and no log or snapshot stores it.
CHANGES = json.loads(path_of(PREVIOUS_RELEASE.commit).read_text())["changes"]

SNAPSHOTS = [
    pytest.param(log, at, id=f"{log}: {step.name}")
    for log, steps in LOGS.items()
    for at, step in enumerate(steps)
    if step.action == "snapshot" and not step.output.startswith("sha256:")
]


def assert_outputs(player, log, start=0):
    changes = dict(CHANGES.get(log, []))
    for step in LOGS[log][start:]:
        expected = changes.get(step.name, step.output)
        assert player.play(step.action, step.inputs) == expected, step.name


@pytest.mark.parametrize("log", LOGS)
def test_a_replayed_log_yields_the_recorded_bytes(log):
    assert_outputs(Player(), log)


@pytest.mark.parametrize(("log", "at"), SNAPSHOTS)
def test_a_restored_snapshot_continues_with_the_recorded_bytes(log, at):
    player = Player()
    player.machine.restore(BytesIO(bytes.fromhex(LOGS[log][at].output)))
    assert_outputs(player, log, start=at)
