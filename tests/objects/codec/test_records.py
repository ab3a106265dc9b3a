"""pydantic models and attrs classes as arguments, results and state."""

import itertools
from collections.abc import Sequence
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import attrs
import pydantic
import pytest
from pydantic import AwareDatetime, BaseModel, Field, HttpUrl, JsonValue, PrivateAttr, RootModel, SecretStr

from pyraft_lite import UpgradeNeededError
from pyraft_lite.core.errors import StorageError
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.objects.codec.calls.test_encoder import echo_class, rejection
from tests.objects.codec.state.test_codec import restored
from tests.objects.codec.state.test_decoder import TASK, upgrade  # noqa: F401
from tests.objects.machine.logs import Log

T = TypeVar("T")

runs = itertools.count()


class Plan(Enum):
    FREE = "free"


class Account(BaseModel, extra="allow", use_enum_values=True):
    name: str = Field(alias="userName")
    serial: int = Field(default_factory=runs.__next__)
    password: SecretStr = Field(exclude=True)
    home: HttpUrl | None = None
    plan: Plan = Plan.FREE
    since: AwareDatetime = None
    notes: dict[str, Any] = {}
    settings: JsonValue = None
    _visits: list[int] = PrivateAttr(default_factory=list)

    @pydantic.field_validator("name")
    @classmethod
    def count(cls, name):
        return f"{name} {next(runs)}"


class Email(BaseModel):
    kind: Literal["email"] = "email"


class Resize(BaseModel, frozen=True):
    kind: Literal["resize"] = "resize"


class Job(BaseModel):
    work: Annotated[Email | Resize, Field(discriminator="kind")]
    after: "list[Job]" = []


class Page(BaseModel, Generic[T]):
    items: list[T]


class Upload(BaseModel):
    size: pydantic.ByteSize = 0
    parts: Sequence[int] = []
    price: Annotated[str, pydantic.AfterValidator(Decimal)] = ""
    _plan: Plan = Plan.FREE


class Names(RootModel[list[str]]): ...


@pydantic.dataclasses.dataclass
class Seat:
    number: int = Field(default=1, gt=0)


@attrs.define
class Ticket:
    _price: int = attrs.field(converter=lambda euros: euros * 100)
    serial: int = attrs.Factory(runs.__next__)


def account(**fields):
    made = Account(userName="Ada", password="secret", **fields)
    made._visits.append(1)
    return made


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Account, account()),
        (Account, account(home="https://example.org/a", plan="free", since="2026-01-02T03:04:05Z", other=(1,))),
        (Account, account(notes={"a": (1, datetime(2026, 1, 2))}, settings={"a": [1, None]})),
        (Job, Job(work={"kind": "resize"}, after=[Job(work=Email())])),
        (list[Email | Resize], [Resize(), Email()]),
        (Page[Email], Page[Email](items=[Email()])),
        (Page, Page(items=[1])),
        (Upload, Upload(size="1kB", parts=(1,))),
        (Names, Names(["a"])),
        (Seat, Seat(2)),
        (Ticket, Ticket(1)),
    ],
    ids=lambda each: getattr(each, "__name__", ""),
)
def test_a_model_arrives_and_is_stored_without_validation(annotation, value):
    before = next(runs)
    log = Log(ObjectMachine(echo_class(annotation)))
    result = log.call(1, "echo", value)
    for found in (result, *log.machine.state.seen, *restored(log.machine, type(log.machine.state)).seen):
        assert type(found) is type(value)
        assert found == value
        if isinstance(value, BaseModel):
            assert found.model_dump_json(exclude_unset=True) == value.model_dump_json(exclude_unset=True)
    assert next(runs) == before + 1, "a validator or a default factory ran"


def test_a_generic_model_is_stored_under_any_annotation():
    machine = ObjectMachine(echo_class(int))
    machine.state.seen.append(Page[Plan](items=[Plan.FREE]))
    assert restored(machine, type(machine.state)).seen == machine.state.seen


def test_a_field_that_was_set_to_its_default_counts_as_used():
    old, new = (
        ObjectMachine(echo_class(pydantic.create_model("Patch", **fields))).methods["echo"]
        for fields in ({}, {"ttl": (int | None, None)})
    )
    (patch,) = new.arguments.schema.classes.values()
    assert old.decode_arguments(new.encode_arguments([patch()], {}))["value"].model_dump() == {}
    with pytest.raises(UpgradeNeededError, match=r"value\.ttl: this field is unknown"):
        old.decode_arguments(new.encode_arguments([patch(ttl=None)], {}))


def test_the_leader_chooses_a_random_default_for_all_nodes(caplog):
    old, new = (
        ObjectMachine(echo_class(pydantic.create_model("Key", **fields))).methods["echo"]
        for fields in ({}, {"id": (UUID, Field(default_factory=uuid4))})
    )
    (key,) = old.arguments.schema.classes.values()
    data = old.encode_arguments([key()], {})
    assert new.check_arguments(data)
    entry = new.arguments.complete(data)
    assert not new.check_arguments(entry)
    assert new.decode_arguments(entry) == new.decode_arguments(entry)
    assert "Key.id is new, and its default differs each time" in caplog.text


def test_the_types_of_the_fields_are_checked():
    assert rejection(Job, Job.model_construct(work=Names([]))).startswith("value.work: expected Email | Resize, got")
    assert rejection(Job, Job.model_construct()) == "value: the Job has no value for work: set the field"
    assert rejection(Upload, Upload(price="1")).startswith("value.price: expected str | '', got Decimal")
    assert "annotate it as Email" in rejection(Any, Email())


@pytest.mark.parametrize(
    "head",
    [
        "import pydantic\nclass Flag(pydantic.BaseModel):",
        "import attrs\n@attrs.define\nclass Flag:",
        "import attrs\n@attrs.frozen(slots=False)\nclass Flag:",
    ],
    ids=["pydantic", "attrs", "attrs without slots"],
)
def test_fields_of_the_state_can_be_added_renamed_and_removed(upgrade, head):  # noqa: F811
    def after(*lines):
        def version(*lines):
            return "from typing import ClassVar\n" + "\n    ".join([head, *lines]) + f"\n{TASK}flag: Flag | None = None"

        def fill(state):
            state.flag = type(state).__annotations__["flag"].__args__[0](name="a", owner="Ada")

        return upgrade(version("name: str", "owner: str"), version(*lines), fill).flag

    changes = "renamed_fields: ClassVar = {'name': 'title'}", "removed_fields: ClassVar = ('owner',)"
    flag = after("title: str", "percent: int = 100", *changes)
    assert repr(flag) == "Flag(title='a', percent=100)"
    assert flag == type(flag)(title="a")
    assert not hasattr(flag, "owner")
    with pytest.raises(StorageError, match=r"the field Flag\.size is new: it needs a default"):
        after("name: str", "owner: str", "size: int")
    with pytest.raises(StorageError, match=r"the snapshot has the field Flag\.owner, which this version"):
        after("name: str")
