"""A key that a command has added to a model, or deleted, is not a change of its class."""

import sys

import pytest

from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.codec.state import encoder
from pyraft_lite.objects.messages import Member
from tests.objects.codec.state.test_decoder import TASK
from tests.objects.codec.state.test_rollback import run, save, start

PROGRAM = f"""
from pyraft_lite import command
class User(pydantic.BaseModel):
    {{}}
{TASK}user: Any = None
    @command
    def put(self, users: list[User]) -> list[User]:
        return users
"""
STRAY = "User(name='A').model_copy(update={'mail': 'a'})"
RENAMED = "title: str; renamed_fields: ClassVar = {'name': 'title'}"


@pytest.fixture(params=["current", "0.13"])
def upgrade(request, monkeypatch):
    monkeypatch.setitem(sys.modules, "versions", None)
    if request.param == "0.13":
        monkeypatch.setattr(encoder, "encode_appendix", lambda _: ())

    def upgrade(old, value, new):
        machine = start(PROGRAM.format(old))
        machine.members["a"] = Member("a", 4, {"put": 1}, {"put": machine.methods["put"].shape})
        run(f"state.user = {value}", machine)
        return vars(start(PROGRAM.format(new), save(machine)).state.user)

    return upgrade


def test_stray_and_missing_keys_survive_an_upgrade(upgrade):
    assert upgrade("name: str", STRAY, "name: str; age: int = 1") == {"name": "A", "age": 1, "mail": "a"}
    assert upgrade("name: str", STRAY, RENAMED) == {"title": "A", "mail": "a"}
    assert upgrade("name: str", "User.model_construct()", "name: str; age: int = 1") == {"age": 1}


def test_a_stray_key_with_a_former_name_does_not_replace_the_field(upgrade):
    assert upgrade(RENAMED, "User(title='A').model_copy(update={'name': 'B'})", RENAMED) == {"title": "A", "name": "B"}


def test_undeclared_changes_are_still_rejected(upgrade):
    with pytest.raises(StorageError, match=r"has the field User\.mail"):
        upgrade("name: str; mail: str = ''", STRAY, "name: str")
    with pytest.raises(StorageError, match=r"User\.age is new: it needs a default"):
        upgrade("name: str", STRAY, "name: str; age: int")


@pytest.mark.parametrize("count", [1, 50])
def test_a_field_can_be_deprecated(upgrade, count):
    deprecated = "name: str = pydantic.Field('', deprecated=True); title: str = ''"
    assert upgrade("name: str", "User(name='A')", deprecated) == {"name": "A", "title": ""}
    module = sys.modules["versions"]
    users = [module.User(name="B")] * count
    with module.Task.in_memory() as task:
        assert task.put(users) == users


def test_a_sorted_list_can_be_removed_with_the_class_of_its_items(monkeypatch):
    monkeypatch.setitem(sys.modules, "versions", None)
    old = start(f"import sortedcontainers\n@dataclass(order=True)\nclass Bid:\n    x: int\n{TASK}bids: Any = None")
    run("state.bids = sortedcontainers.SortedList([Bid(1), Bid(2)])", old)
    snapshot = save(old)
    assert vars(start(f"{TASK}a: int = 1; removed_fields = ('bids',)", snapshot).state) == {"a": 1}
    with pytest.raises(StorageError, match="the snapshot needs Bid"):
        start(f"{TASK}bids: Any = None", snapshot)
