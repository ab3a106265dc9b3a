"""A node knows which fields it has filled with their defaults, also after a restart."""

import pytest

from pyraft_lite.objects.codec.state.digests import BUDGET, Round
from pyraft_lite.objects.machine.field_copies import UNSEEN, FieldCopies, Relation, find_owners
from tests.objects.codec.state.test_decoder import TASK
from tests.objects.codec.state.test_rollback import HEADS, _module, run, save, start, with_jobs  # noqa: F401

PLAIN = """import threading
class Task(Replicated):
    def __init__(self):
        self.kept = None
        self.lock = threading.Lock()
"""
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
    assert start(old, snapshot).field_copies.to_stored() == {}
    upgraded = start(new, snapshot)
    assert upgraded.field_copies.to_stored() == {name: UNSEEN}
    upgraded.field_copies.ids[name] = 7
    restarted = start(new, save(upgraded))
    assert (restarted.field_copies.to_stored(), restarted._timers) == ({name: 7}, {})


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
    assert restarted.field_copies.find_guarded(FieldCopies({name: UNSEEN}), owners) == [name]
    assert name in machine.codec.valued


@pytest.mark.parametrize(
    ("own", "other", "expected"),
    [
        ({}, {}, Relation.SAME),
        ({"tags": 70}, {"tags": 70}, Relation.SAME),
        ({"tags": UNSEEN}, {"tags": UNSEEN}, Relation.SAME),
        ({"tags": 70}, {"tags": UNSEEN}, Relation.RICHER),
        ({}, {"tags": UNSEEN}, Relation.RICHER),
        ({"tags": 70}, {"*": UNSEEN}, Relation.RICHER),
        ({"Row.points": 70}, {"Row.points": UNSEEN}, Relation.RICHER),
        ({"tags": UNSEEN}, {"tags": 70}, Relation.POORER),
        ({"tags": 70}, {"tags": 90}, Relation.CONFLICT),
        ({}, {"tags": 90}, Relation.CONFLICT),
        ({"tags": 70, "Row.points": UNSEEN}, {"tags": UNSEEN, "Row.points": 70}, Relation.CONFLICT),
        ({"elsewhere": 70}, {"elsewhere": 90}, Relation.SAME),
    ],
)
def test_only_a_copy_that_clients_may_have_seen_makes_a_state_richer(own, other, expected):
    within = {"tags", "Row"}
    assert FieldCopies.from_report(own).compare(FieldCopies.from_report(other), within, within) is expected


@pytest.mark.parametrize(
    ("own", "leaders", "expected"),
    [
        ({"tags": UNSEEN}, UNSEEN, 70),
        ({}, UNSEEN, 70),
        ({"tags": UNSEEN}, 50, UNSEEN),
        ({}, 50, UNSEEN),
        ({"tags": 30}, UNSEEN, 30),
    ],
)
def test_an_unseen_copy_gets_its_id_only_together_with_the_leaders(own, leaders, expected):
    copies = FieldCopies.after_loading(own, present=[])
    copies.mark_seen(FieldCopies({"tags": leaders}), 70, is_member=True)
    assert copies.to_report() == {"tags": expected}


def test_a_round_adopts_the_served_ids_of_equal_fields():
    copies = FieldCopies({"equal": UNSEEN, "unequal": UNSEEN, "unserved": 30, "original": UNSEEN})
    copies.adopt(FieldCopies({"equal": 70, "unequal": 70, "unserved": UNSEEN}), unequal={"unequal"})
    assert copies.to_stored() == {"equal": 70, "unequal": UNSEEN, "unserved": 30}


def test_only_a_report_has_the_unlisted_and_the_original_fields():
    copies = FieldCopies.after_loading({"tags": 70}, present=["stock", "tags"])
    assert copies.to_report() == {"*": UNSEEN, "stock": 0, "tags": 70}
    assert copies.to_stored() == {"tags": 70}
