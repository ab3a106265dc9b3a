"""A node knows which fields it has filled with their defaults, also after a restart."""

import pytest

from pyraft_lite.objects.codec.state.digests import BUDGET, Round
from pyraft_lite.objects.machine.field_copies import UNSEEN, find_guarded, find_owners, without_others
from tests.objects.codec.state.test_decoder import TASK
from tests.objects.codec.state.test_rollback import HEADS, _module, run, save, start, with_jobs  # noqa: F401

PLAIN = (
    "class Task(Replicated):\n    def __init__(self):\n        self.kept = None\n        self.log_file = sys.stderr\n"
)
ROOT = f"{TASK}kept: Any = None"
POINT = "class Job(NamedTuple):\n    name: int\n{}" + ROOT
GENERIC = (
    "from typing import Generic, TypeVar\nT = TypeVar('T')\n"
    "class Job(pydantic.BaseModel, Generic[T]):\n    name: T\n{}" + TASK + "kept: {} = None"
)
SIZE = "    size: int = 0\n"

RELEASES = {
    **{
        head: (with_jobs(head, "name: int"), with_jobs(head, "name: int", "size: int = 0"), "Job.size")
        for head in HEADS
    },
    **{
        f"generic model in {hint}": (GENERIC.format("", hint), GENERIC.format(SIZE, hint), "Job.size")
        for hint in ("list[Job]", "list[Job[int]]")
    },
    "named tuple": (POINT.format(""), POINT.format(SIZE), "Job.size"),
    "root": (ROOT, f"{ROOT}\n{SIZE}", "size"),
    "root, without a parameter": (ROOT, f"{ROOT}\n    size: int = field(default=0, init=False)", "size"),
    "root without fields": (f"import sys\n{PLAIN}", f"import sys\n{PLAIN}        self.size = 0", "size"),
}


def add_job(kind, machine, arguments):
    record = "Job[int]" if kind.startswith("generic") else "Job"
    # In a function, as in a command. At the top level, pydantic would add the name ``Job[int]`` to the module.
    run(f"state.kept = (lambda: [{record}({arguments})])()", machine)


@pytest.mark.parametrize("kind", RELEASES)
def test_a_filled_field_is_remembered(kind):
    old, new, name = RELEASES[kind]
    machine = start(old)
    if "Job" in name:
        add_job(kind, machine, "name=1")
    snapshot = save(machine)
    assert without_others(start(old, snapshot).filled) == {}
    upgraded = start(new, snapshot)
    assert without_others(upgraded.filled) == {name: UNSEEN}
    upgraded.filled[name] = 7
    restarted = start(new, save(upgraded))
    assert (without_others(restarted.filled), restarted._timers) == ({name: 7}, {})


@pytest.mark.parametrize("kind", RELEASES)
def test_a_field_that_was_never_filled_is_guarded_after_a_restart(kind):
    """The encoder, the decoder and the digests must all know the field by one name."""
    _, new, name = RELEASES[kind]
    machine = start(new)
    if "Job" in name:
        add_job(kind, machine, "name=1, size=2")
    else:
        machine.state.size = 2
    restarted = start(new, save(machine))
    owners = find_owners(["kept", "size"], [Round(restarted.state).advance(BUDGET)])
    assert find_guarded(restarted.filled, {name: UNSEEN}, owners) == [name]
    assert name in machine.codec.valued
