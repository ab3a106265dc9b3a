"""The corrections of pydantic's JSON mapping apply to one position, whatever the rest of the value holds."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Annotated, Any, NamedTuple

import pytest
from msgspec import Raw
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    BeforeValidator,
    Field,
    PlainSerializer,
    RootModel,
    StrictInt,
    create_model,
    field_serializer,
)
from typing_extensions import TypedDict

from pyraft_lite.objects.codec.calls.json_positions import Pairing
from pyraft_lite.objects.codec.calls.json_scalars import write
from pyraft_lite.objects.codec.calls.json_values import JsonType, parse
from tests.objects.codec.calls.test_json_reader import Case, Line, fits
from tests.objects.codec.calls.test_json_values import Size, echo_of, outcome_of, received
from tests.support.sizes import size

LONG, NOISY = "12345678901234567.89", Raw("19.989999999999998")
Cents = Annotated[Decimal, AfterValidator(lambda x: round(x, 2))]

LEAVES = [
    Case(str, "000000", "000000", "000000"),
    Case(int, 20260301, 20260301, 20260301),
    Case(datetime, datetime(1970, 1, 1, tzinfo=UTC), 0, "1970-01-01T00:00:00Z"),
    Case(float, 19.99, NOISY, 19.99),
    Case(Decimal, Decimal("19.99"), 19.99, "19.99"),
    Case(Decimal, Decimal("19.99"), NOISY, "19.99"),
    Case(Decimal, Decimal(LONG), Raw(LONG), LONG),
    Case(set[Decimal], {Decimal(LONG)}, [Raw(LONG)], [LONG]),
    Case(Cents, Decimal("19.99"), NOISY, "19.99"),
    Case(Cents, Decimal(LONG), Raw(LONG), LONG),
    Case(Annotated[Decimal, Field(decimal_places=2)], Decimal("19.99"), Raw("19.99000000000000000001"), "19.99"),
    Case(str | Decimal, Decimal("19.99"), Raw("19.99000000000000000002"), "19.99"),
    Case(Any, 15.0, Raw("1.5e1"), 15.0),
    Case(StrictInt, 16, Raw("1.6e1"), 16),
    Case(int, 2**53 + 1, Raw("9007199254740993.0"), 2**53 + 1),
    Case(Any, 2**53 + 1, Raw("9007199254740993.0"), 2**53 + 1),
    Case(dict[bool, int], {True: 1}, {"true": 1}, {"true": 1}),
    Case(Line, Line(1), {"count": 1}, {"count": 1, "total": 2}),
]


def wrap(case, random, name):
    """Puts a case into a random container or record."""
    hint, value, sent, returned = case
    aliased = Annotated[hint, Field(alias="Item")]
    match random.randrange(8):
        case 0:
            return Case(list[hint] | None, [value], [sent], [returned])
        case 1:
            return Case(tuple[hint, ...], (value,), [sent], [returned])
        case 2:
            return Case(dict[int, hint], {1: value}, {"1": sent}, {"1": returned})
        case 3:
            return Case(TypedDict(name, {"item": aliased}), {"item": value}, {"Item": sent}, {"Item": returned})
        case 4:
            kind = make_dataclass(name, [("item", aliased)])
            return Case(kind, kind(value), {"Item": sent}, {"Item": returned})
        case 5:
            kind = NamedTuple(name, [("item", hint)])  # noqa: UP014
            return Case(kind, kind(value), [sent], [returned])
        case 6:
            kind = create_model(name, __base__=RootModel, root=(hint, ...))
            return Case(kind, kind.model_construct(value), sent, returned)
    kind = create_model(name, item=(hint, Field(validation_alias=AliasChoices("a", AliasPath("b", -1)))))
    return Case(kind, kind.model_construct(item=value), {"b": [0, sent]}, {"item": returned})


def model_of(leaves, random):
    """Returns a model with one field for each leaf, which is nested at random."""
    cases = {f"f{index}": leaf for index, leaf in enumerate(leaves)}
    for name in cases:
        for level in range(random.randrange(3)):
            cases[name] = wrap(cases[name], random, f"Level{level}{name}")
    kind = create_model("Top", **{name: (case.hint, ...) for name, case in cases.items()})
    values, sent, returned = ({name: case[part] for name, case in cases.items()} for part in (1, 2, 3))
    return Case(kind, kind.model_construct(**values), dict(reversed(sent.items())), returned)


def test_json_and_python_calls_agree_at_any_position_in_a_model():
    for seed in range(size(60, 3000)):
        random = Random(seed)
        case = model_of(random.sample(LEAVES, 6), random)
        method = echo_of(case.hint)
        value = received(method, f'"value": {write(case.sent).decode()}')
        assert value == case.value, seed
        outcome = outcome_of(method, value)
        assert outcome.result == json.dumps(case.returned), (seed, outcome.raised)
        assert fits(method.description.result_schema, case.returned), seed


@pytest.mark.parametrize(
    ("hint", "sent"), [(datetime, 20260301), (set[datetime], [0, "202603011900"]), (dict[datetime, int], {"2026": 1})]
)
def test_a_compact_date_is_rejected_at_any_position_in_a_model(hint, sent):
    for seed in range(size(20, 500)):
        case = model_of([*LEAVES[:3], Case(hint, None, sent, None)], Random(seed))
        with pytest.raises(ValueError, match=r"value\.f3.* would be a Unix time"):
            received(echo_of(case.hint), f'"value": {write(case.sent).decode()}')


@pytest.mark.parametrize(
    ("validator", "text", "value"),
    [
        (lambda x: round(x, 2), "19.99000000000000000001", Decimal("19.99")),
        (lambda x: x * 2, "12345678901234567.0", Decimal(24691357802469134)),
        (lambda x: x.replace(".", "") if isinstance(x, str) else x, "1.50000000000000000001", Decimal("1.5")),
        (datetime.fromisoformat, '"20260301"', datetime.fromisoformat("2026-03-01")),
    ],
)
def test_a_validator_reads_its_own_form(validator, text, value):
    hint = Annotated[type(value), BeforeValidator(lambda x: validator(x))]
    assert JsonType(hint, "value").load(parse(text)) == value


@pytest.mark.parametrize(
    ("hint", "value", "config", "expected"),
    [
        (Line, Line(1), {}, {"item": {"late": {"count": 1, "total": 2}}}),
        (int, 1, {"alias_generator": str.upper}, {"ITEM": {"LATE": 1}}),
        (Annotated[int, Field(exclude=True)], 1, {}, {"item": {}}),
        (int, 1, {"extra": "forbid"}, {"item": {}}),
        (bytes, b"\xff", {}, {"item": {}}),
        (Size, Size(1), {}, {"item": {}}),
    ],
)
def test_a_computed_field_follows_the_rules_of_its_model(hint, value, config, expected):
    record = make_dataclass("Record", [("late", hint, field(init=False))])()
    record.late = value
    kind = create_model("Top", __config__=config, item=(type(record), ...))
    assert json.loads(JsonType(kind).dump(kind.model_construct(item=record))) == expected


HIDE = PlainSerializer(lambda line: {"count": line.count})
Brief = Annotated[Line, HIDE]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (list[Brief], [Line(1)]),
        (tuple[Brief, int], (Line(1), 1)),
        (Brief | int, Line(1)),
        (tuple[Annotated[Any, HIDE]], (Line(1),)),
        (Any, create_model("Inner", line=(Brief, ...))(line=Line(1))),
    ],
)
def test_a_serializer_can_hide_a_computed_field(hint, value):
    kind = create_model("Top", full=(Line | None, None), brief=(hint, ...))
    result = JsonType(kind).dump(kind(brief=value))
    assert '{"count": 1}' in result


def test_a_computed_field_never_bypasses_its_own_serializer():
    @dataclass
    class User:
        password: str = field(init=False)

        def __post_init__(self):
            self.password = "secret"

        @field_serializer("password", check_fields=False)
        def mask(self, _):
            return "***"

    kind = create_model("Top", user=(User, ...))
    assert "secret" not in JsonType(kind).dump(kind(user=User()))


def test_the_serializer_of_a_scalar_hides_no_computed_field():
    kind = create_model("Top", line=(Line, Line(1)), id=(Annotated[int | None, PlainSerializer(lambda x: -x)], 1))
    assert json.loads(JsonType(kind).dump(kind())) == {"line": {"count": 1, "total": 2}, "id": -1}


def test_a_correction_skips_the_rest_of_a_large_value(monkeypatch):
    visits, walk = [], Pairing.walk
    monkeypatch.setattr(Pairing, "walk", lambda *args: visits.append(args) or walk(*args))
    kind = create_model("Top", line=(Line, Line(1)), items=(list[Any], ...))
    value = JsonType(kind, "value").load(parse('{"items": [' + "1, " * 1000 + "1.5e1]}"))
    result = JsonType(kind).dump(value)
    assert '"total": 2' in result
    assert result.endswith("15.0]}")
    assert len(visits) < 20
