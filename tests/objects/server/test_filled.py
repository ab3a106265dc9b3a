"""A node knows which fields it has filled with their defaults, also after a restart."""

import pytest

from pyraft_lite.objects.server.filled import UNSEEN, find_guarded, without_others
from tests.objects.codec.state.test_decoder import TASK
from tests.objects.codec.state.test_rollback import HEADS, _module, run, save, start, with_jobs  # noqa: F401

PLAIN = (
    "class Task(Replicated):\n    def __init__(self):\n        self.kept = None\n        self.log_file = sys.stderr\n"
)
POINT = "class Job(NamedTuple):\n    name: int\n{}" + f"{TASK}kept: Any = None"

RELEASES = {
    **{
        head: (with_jobs(head, "name: int"), with_jobs(head, "name: int", "size: int = 0"), "Job.size")
        for head in HEADS
    },
    "named tuple": (POINT.format(""), POINT.format("    size: int = 0\n"), "Job.size"),
    "root": (f"{TASK}kept: Any = None", f"{TASK}kept: Any = None\n    size: int = 0", "size"),
    "root without fields": (f"import sys\n{PLAIN}", f"import sys\n{PLAIN}        self.size = 0", "size"),
}


@pytest.mark.parametrize("kind", RELEASES)
def test_a_filled_field_is_remembered(kind):
    old, new, name = RELEASES[kind]
    machine = start(old)
    run("state.kept = [Job(name=1)]" if "Job" in name else "", machine)
    snapshot = save(machine)
    assert without_others(start(old, snapshot).filled) == {}
    upgraded = start(new, snapshot)
    assert without_others(upgraded.filled) == {name: UNSEEN}
    upgraded.filled[name] = 7
    restarted = start(new, save(upgraded))
    assert (without_others(restarted.filled), restarted._timers) == ({name: 7}, {})


@pytest.mark.parametrize("kind", RELEASES)
def test_a_field_that_was_never_filled_is_guarded_after_a_restart(kind):
    _, new, name = RELEASES[kind]
    machine = start(new)
    run("state.kept = [Job(name=1, size=2)]" if "Job" in name else "state.size = 2", machine)
    assert find_guarded(start(new, save(machine)).filled, {name: UNSEEN}) == [name]
